//! A protection of a port is in effect, or the node says that it is not.

use odgm_harness::{Authority, Node, odgm, odgm_with, stderr, stdout};

/// Returns the exit code and the messages of `odgm config check`.
fn check(yaml: &str, variables: &[(&str, &str)]) -> (Option<i32>, String) {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name).display().to_string();
    Authority::create(dir.path(), "ca").sign("node");
    std::fs::write(at("secret"), "0123456789abcdef0123456789abcdef").unwrap();
    std::fs::write(at("odgm.yaml"), yaml.replace("DIR/", &at(""))).unwrap();
    let output = odgm_with(&["config", "check", "--config", &at("odgm.yaml")], "", variables);
    assert_eq!(stdout(&output), if output.status.success() { "ok\n" } else { "" });
    (output.status.code(), stderr(&output))
}

#[test]
fn a_slip_in_a_protecting_setting_is_refused_with_the_intended_name() {
    for (yaml, intended) in [
        ("http: {token_file /x}", "did you mean token_file?"),
        ("http: {token_file=/x}", "did you mean token_file?"),
        ("http:\n  tokn_file:", "did you mean token_file?"),
        ("http:\ntoken_file: /x", "did you mean http.token_file?"),
        ("http.token_file: /x", "did you mean http.token_file?"),
        ("cluster: {secret_file=/x}", "did you mean secret_file?"),
        ("acess:", "did you mean access?"),
        ("zenoh:\n  access:", "did you mean access?"),
        ("zenoh: {config: {transport/link/tls/enable_mlts: true}}", "did you mean enable_mtls?"),
        ("zenoh: {config: {transport/link/tls: {enable_mtls=true}}}", "did you mean enable_mtls?"),
        ("zenoh: {config: {transport/auth/usrpwd/dictonary_file: /x}}", "did you mean dictionary_file?"),
        ("zenoh: {config: {access_control: {enable: true}}}", "did you mean enabled?"),
        ("zenoh: {config: {transport/link/tls/enable_mtls: }}", "must be true or false"),
        (
            "zenoh: {config: {transport/link/tls/enable_mtls: true, transport: {link/tls/enable_mtls: false}}}",
            "twice",
        ),
        ("zenoh: {listen: ['tls/127.0.0.1:1#enable_mlts=true']}", "#enable_mtls=true"),
        ("zenoh: {listen: ['tls/127.0.0.1:1?enable_mtls=true']}", "#enable_mtls=true"),
        ("zenoh: {listen: ['tls/127.0.0.1:1#tls/enable_mtls=true']}", "#enable_mtls=true"),
        (
            "zenoh: {listen: [tls/127.0.0.1:1], config: {transport/link/tls/enable_mtls: true}}",
            "root_ca_certificate",
        ),
        ("zenoh: {listen: ['tcp/127.0.0.1:1#enable_mtls=true']}", "must be a tls/ or quic/ endpoint"),
    ] {
        let (code, said) = check(yaml, &[]);
        assert!(code == Some(1) && said.contains(intended), "{yaml}: {said}");
    }
    for (name, intended) in
        [("ODGM_HTTP_TOKEN_FILE", "ODGM_HTTP__TOKEN_FILE"), ("ODGM_SECRET_FILE", "ODGM_CLUSTER__SECRET_FILE")]
    {
        let (code, said) = check("", &[(name, "/x")]);
        assert!(code == Some(1) && said.contains(&format!("did you mean {intended}")), "{name}: {said}");
    }
}

#[test]
fn a_configuration_file_in_a_variable_is_not_ignored() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    let check =
        |flags: &[&str]| odgm_with(&[&["config", "check"], flags].concat(), "", &[("ODGM_CONFIG", path)]);
    let refused = check(&[]);
    assert_eq!(refused.status.code(), Some(1));
    let cause = "ODGM_CONFIG does not select the configuration file; use --config";
    assert!(stderr(&refused).contains(cause), "{}", stderr(&refused));
    let accepted = check(&["--config", path]);
    assert_eq!((accepted.status.code(), stdout(&accepted).as_str()), (Some(0), "ok\n"));
}

#[test]
fn unrelated_variables_are_harmless() {
    let variables = [
        ("ODGM_HTTP_SERVICE_HOST", "10.0.0.1"),
        ("ODGM_ACCESS_USERS_SERVICE_PORT_HTTP", "80"),
        ("ODGM_A__B_PORT", "tcp://10.0.0.1:80"),
        ("ODGM_A__B_PORT_80_TCP_PROTO", "tcp"),
        ("ODGM_NODE_NAME", "a"),
        ("ODGM_CLUSTER_SECRET", ""),
        ("ODGM_ZENOH_LISTEN", "127.0.0.1:7447"),
        // The script that set it has also passed it on.
        ("ODGM_HTTP_TOKEN_FILE", "/x"),
    ];
    let (code, said) = check("http: {token_file: DIR/secret}", &variables);
    assert!(
        code == Some(0) && variables.iter().all(|(name, _)| said.contains(&format!("{name} matches no"))),
        "{said}"
    );
}

#[test]
fn each_port_has_a_line_that_says_who_can_reach_it_and_what_protects_it() {
    let tls = "transport/link/tls: {enable_mtls: true, root_ca_certificate: DIR/ca.pem, listen_certificate: DIR/node.pem, listen_private_key: DIR/node.key}";
    let guarded = format!(
        "zenoh: {{listen: [tls/0.0.0.0:1, tcp/0.0.0.0:2], config: {{{tls}}}}}\n\
         cluster: {{listen: [tcp/0.0.0.0:3], secret_file: DIR/secret}}\n\
         http: {{listen: '0.0.0.0:4', data: true, token_file: DIR/secret}}"
    );
    let emptied: &[_] = &[("ODGM_HTTP__TOKEN_FILE", "")];
    for (yaml, variables, line) in [
        ("", &[][..], "client port tcp/127.0.0.1:7447: reachable from this machine only; not protected"),
        ("", &[], "cluster port tcp/127.0.0.1:7448: reachable from this machine only; not protected"),
        (
            "zenoh: {connect: [tcp/router:7447]}",
            &[],
            "and through the zenoh sessions that the node connects to",
        ),
        (
            "zenoh: {config: {transport/auth/usrpwd/dictionary_file: /dev/null}}",
            &[],
            "7447: reachable from this machine only; not",
        ),
        (
            "zenoh: {config: {access_control: {enabled: true, default_permission: allow}}}",
            &[],
            "only; not protected: any client",
        ),
        (&guarded, &[("ODGM_ZENOH__CONFIG", "")], "zenoh.config is turned off"),
        ("http: {token_file: }", &[], "token_file has no value"),
        (
            "zenoh: {config: {access_control/default_permission: deny}}",
            &[],
            "no effect without enabled: true",
        ),
        (
            &guarded,
            &[],
            "tls/0.0.0.0:1: reachable from the network; protected by client certificates; encrypted",
        ),
        (&guarded, &[], "tcp/0.0.0.0:2: reachable from the network; not protected"),
        (
            &guarded,
            &[],
            "tcp/0.0.0.0:3: reachable from the network; protected by the cluster secret; not encrypted",
        ),
        (&guarded, &[], "(read and write) are protected by the token, except from localhost; not encrypted"),
        (&guarded, emptied, "(read and write) are not protected"),
        (&guarded, emptied, "http.token_file is turned off by the empty value of environment variable"),
    ] {
        let (code, said) = check(yaml, variables);
        assert!(code == Some(0) && said.contains(line), "{yaml}: {said}");
    }
    let log = Node::start().log();
    for port in ["client", "cluster", "http"] {
        let is_described =
            |line: &&str| line.contains(&format!("{port} port ")) && line.contains("reachable from");
        assert_eq!(log.lines().filter(is_described).count(), 1, "{log}");
    }
}

#[test]
fn client_certificates_are_required_in_any_notation() {
    let mut node = Node::start();
    let dir = node.dir().to_owned();
    let at = |name: &str| dir.join(name).display().to_string();
    let authority = Authority::create(&dir, "ca");
    ["node", "client"].iter().for_each(|name| authority.sign(name));
    node.kill();
    node.listen_by("tls");
    let (ca, certificate, key) = (at("ca.pem"), at("node.pem"), at("node.key"));
    node.set(&format!("zenoh.config.transport.link.tls={{root_ca_certificate: {ca}, enable_mtls: false}}"));
    node.set(&format!(
        "zenoh.config.transport/link={{tls/listen_certificate: {certificate}, tls/listen_private_key: {key}}}"
    ));
    node.set("zenoh.config.transport/link/tls/enable_mtls=true");
    node.restart();
    let put = |login: &[&str]| {
        let arguments = ["--connect", node.endpoint(), "--cacert", &ca, "put", "default/door", "open"];
        odgm(&[&arguments[..], login].concat()).status.success()
    };
    assert!(!put(&[]) && put(&["--cert", &at("client.pem"), "--key", &at("client.key")]));
}
