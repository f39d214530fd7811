//! No error message contains a password or a private key, even if the secret is misplaced in the
//! configuration.

use odgm_harness::{odgm_with, stderr, stdout};

const SECRET: &str = "hunter2hunter2";

#[test]
fn errors_for_an_invalid_configuration_do_not_reveal_secrets() {
    let key = format!("{}{SECRET}", "LS0tLS1CRUdJTiBQUklWQVRF".repeat(6));
    let wrong = [
        "access: {users: {alice: SECRET}}",
        "access: {users: [{name: alice, password: SECRET}]}",
        "access: {users: {alice: {pasword: SECRET, roles: [admin]}}}",
        "access: {users: {alice: {pw: SECRET, roles: [admin]}}}",
        "access: {users: {alice: {password:SECRET, roles: [admin]}}}",
        "access: {users: {alice: {password: first part, SECRET, roles: [admin]}}}",
        "access: {users: {alice: {password: [SECRET], roles: [admin]}}}",
        "access: {users: {alice: {password: SECRET}}}",
        "access: {users: {alice: {password: SECRET, password_file: a, roles: [admin]}}}",
        "access: {alice: {password: SECRET}}",
        "access: '{users: {alice: {password: SECRET}'",
        "acess: {users: {alice: {password: SECRET}}}",
        "acess: {user: {alice: {pass: SECRET}}}",
        "access: {roles: {bob: {password: SECRET, roles: [admin]}}}",
        "access: {certificates: {bob: {password: SECRET, roles: [admin]}}}",
        "access: {users: {alice: {roles: [admin, {password: SECRET}]}}}",
        "access: {users: {alice:SECRET}}",
        "access: {users: {alice: {password: !!int SECRET}}}",
        "access: {users: {alice: {password: {SECRET, SECRET}}}}",
        "users: {alice: SECRET}",
        "cluster: {secrte: SECRET}",
        "http: {tokn: SECRET}",
        "zenoh: {config: {transport: {auth: {usrpwd: {user: alice, password: {SECRET: 1}}}}}}",
        "zenoh: {config: {transport: {link: {tls: {listen_private_key_base64:KEY}}}}}",
        "cluster: {secret: SECRET}",
        "http: {token: SECRET}",
        "zenoh: {config: {transport: {auth: {usrpwd: 'alice:SECRET'}}}}",
        "zenoh: {config: {transport: {auth: {usrpwd: {user: alice, passwd: SECRET}}}}}",
        "zenoh: {config: {transport: {auth: {usrpwd: {user: alice, password: [SECRET]}}}}}",
        "zenoh: {config: {transprot: {auth: {usrpwd: {user: alice, password: SECRET}}}}}",
        "zenoh: {config: {transport: {link: {tls: {listen_private_key_base46: KEY}}}}}",
        "zenoh: {listen: ['tls/a#listen_private_key_base64=KEY']}",
        "zenoh: {listen: [tls/a:1], config: {transport: {link: {tls: {listen_certificate: KEY, listen_private_key: KEY}}}}}",
    ];
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("odgm.yaml");
    for text in wrong.map(|text| text.replace("SECRET", SECRET).replace("KEY", &key)) {
        std::fs::write(&file, &text).unwrap();
        let (section, value) = text.split_once(": ").unwrap();
        let variable = format!("ODGM_{}", section.to_uppercase());
        for (arguments, variables) in [
            (format!("--config={}", file.display()), vec![]),
            (format!("--set={section}={value}"), vec![]),
            (format!("--set={section}:{value}"), vec![]),
            ("--set=raft.heartbeat=0".to_owned(), vec![(variable.as_str(), value)]),
        ] {
            let output = odgm_with(&["config", "check", &arguments], "", &variables);
            let said = stdout(&output) + &stderr(&output);
            assert!(!output.status.success() && !said.contains(SECRET), "{text} by {arguments}: {said}");
        }
    }
}

#[test]
fn the_effective_configuration_is_shown_without_secrets() {
    let key = format!("{}{SECRET}", "LS0tLS1CRUdJTiBQUklWQVRF".repeat(6));
    for setting in [
        format!("zenoh.config={{transport/auth/usrpwd/user: a, transport/auth/usrpwd/password: {SECRET}}}"),
        format!("zenoh.config.transport.link.tls.connect_private_key={key}"),
        format!("zenoh.connect=tls/a:1#connect_private_key_base64={key}"),
    ] {
        let output = odgm_with(&["config", "show", "--set", &setting], "", &[]);
        let shown = stdout(&output);
        assert!(shown.contains("***") && !shown.contains(SECRET), "{setting}: {output:?}");
    }
}
