//! Changes to access control while the node is running.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use odgm_harness::{Authority, Node, odgm, program, stderr, stdout, until};
use odgm_transport::held_port::HeldPort;

const USERS: &str = "
access:
  users:
    alice: {password_file: DIR/alice, roles: [writer]}
    bob: {password: password of bob, roles: [reader]}
collections: [{name: default}]
";

fn write(dir: &Path, name: &str, text: &str) {
    fs::write(dir.join(name), text.replace("DIR", &dir.display().to_string())).unwrap();
}

/// Runs a command as a user and returns the exit code and the output.
fn run(
    endpoint: &str,
    dir: &Path,
    (user, password): (&str, &str),
    command: &[&str],
) -> (Option<i32>, String) {
    write(dir, "login", password);
    let login = dir.join("login").display().to_string();
    let authority = dir.join("ca.pem").display().to_string();
    let mut all = vec!["--connect", endpoint, "--timeout", "3s", "--user", user, "--password-file", &login];
    if !endpoint.starts_with("tcp") {
        all.extend(["--cacert", &authority]);
    }
    let output = odgm(&[&all, command].concat());
    (output.status.code(), stdout(&output) + &stderr(&output))
}

#[test]
fn users_roles_and_passwords_change_without_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    write(dir, "alice", "first password");
    write(dir, "odgm.yaml", USERS);
    let node = Node::start_with(Some(&dir.join("odgm.yaml")), &[]);
    let run = |login, command: &[&str]| run(node.endpoint(), dir, login, command);
    let (first, second) = (("alice", "first password"), ("alice", "second password"));
    let (bob, carol) = (("bob", "password of bob"), ("carol", "password of carol"));
    assert_eq!(run(first, &["put", "default/a", "hello"]).0, Some(0));
    assert_eq!(run(bob, &["put", "default/a", "bye"]).0, Some(1));

    write(dir, "alice", "second password");
    until("the new password is taken", || {
        run(second, &["get", "default/a", "--raw"]) == (Some(0), "hello".to_owned())
    });
    assert_eq!(run(first, &["get", "default/a"]).0, Some(1));

    write(dir, "odgm.yaml", "access: {users: ");
    node.signal_reload();
    until("the signal is logged", || node.log().contains("received SIGHUP"));
    until("the mistake is logged", || node.log().contains("is not fully in effect"));
    assert_eq!(run(bob, &["get", "default/a", "--raw"]).0, Some(0));

    let users = USERS.replace("bob: {password: password of bob", "carol: {password: password of carol");
    write(dir, "odgm.yaml", &users.replace("reader", "admin"));
    node.signal_reload();
    until("the new user may write", || run(carol, &["put", "default/a", "changed"]).0 == Some(0));
    assert_eq!(run(bob, &["get", "default/a"]).0, Some(1));
    assert_eq!(run(second, &["get", "default/a", "--raw"]), (Some(0), "changed".to_owned()));
}

#[test]
fn a_watch_whose_user_is_removed_reports_the_lost_connection() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    write(dir, "alice", "first password");
    write(dir, "bob", "password of bob");
    write(dir, "odgm.yaml", USERS);
    let node = Node::start_with(Some(&dir.join("odgm.yaml")), &[]);
    let mut watch = Command::new(program())
        .args(["--connect", node.endpoint(), "--timeout", "3s", "--user", "bob", "--password-file", "bob"])
        .args(["watch", "default", "--count", "1"])
        .current_dir(dir)
        .stderr(File::create(dir.join("errors")).unwrap())
        .spawn()
        .unwrap();
    let errors = || fs::read_to_string(dir.join("errors")).unwrap();
    until("the watch has started", || errors().contains("watching"));
    write(dir, "odgm.yaml", &USERS.replace("bob: {", "carol: {"));
    node.signal_reload();
    until("the watch warns", || errors().contains("warning"));
    watch.kill().unwrap();
    watch.wait().unwrap();
    assert!(errors().contains("no longer accepts the login"), "{}", errors());
}

fn problems(node: &Node) -> String {
    node.status().unwrap_or_default()["access"]["problems"].to_string()
}

#[test]
fn a_revocation_takes_effect_despite_configuration_errors_which_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    write(dir, "alice", "first password");
    let users = USERS.replace("[writer]", "[admin]");
    write(dir, "odgm.yaml", &users);
    let config = dir.join("odgm.yaml");
    let node = Node::start_with(Some(&config), &[]);
    let run = |login, command: &[&str]| run(node.endpoint(), dir, login, command);
    let (alice, bob) = (("alice", "first password"), ("bob", "password of bob"));
    let without_bob = users.replace("bob: {password: password of bob", "robot: {password_file: DIR/missing");
    for (changed, mistake) in
        [(without_bob.clone(), "/missing"), (without_bob + "raft: {hertbeat: 1s}", "hertbeat")]
    {
        until("bob is in, and nothing is reported", || {
            run(bob, &["access", "whoami"]).0 == Some(0) && problems(&node) == "[]"
        });
        write(dir, "odgm.yaml", &changed);
        node.signal_reload();
        let checked = odgm(&["config", "check", "--config", config.to_str().unwrap()]);
        assert!(checked.status.code() == Some(1) && stderr(&checked).contains(mistake), "{checked:?}");
        until("the mistake is reported", || problems(&node).contains(mistake));
        assert_eq!(run(bob, &["access", "whoami"]).0, Some(1));
        assert!(!node.fetch("/metrics").contains("odgm_access_problems 0"));
        until("the status names it", || run(alice, &["cluster", "status"]).1.contains(mistake));
        write(dir, "odgm.yaml", &users);
        node.signal_reload();
    }
}

const TLS: &str = "
zenoh:
  config: {transport: {link: {tls: {root_ca_certificate: DIR/ca.pem, listen_certificate: DIR/node.pem, listen_private_key: DIR/node.key}}}}
";

#[test]
fn only_a_certificate_that_clients_accept_is_installed() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let (authority, other) = (Authority::create(dir, "ca"), Authority::create(dir, "other"));
    authority.sign("node");
    write(dir, "alice", "first password");
    write(dir, "odgm.yaml", &format!("{USERS}{TLS}"));
    let port = HeldPort::any();
    let endpoint = format!("tls/{}", port.address());
    let node = Node::start_with(Some(&dir.join("odgm.yaml")), &[&format!("zenoh.listen={endpoint}")]);
    let is_reached = || run(&endpoint, dir, ("alice", "first password"), &["access", "whoami"]).0 == Some(0);
    let is_refused = |reason: &str| {
        node.signal_reload();
        until(reason, || problems(&node).contains(reason));
        until("the installed certificate is presented", is_reached);
    };
    let until_year = |year| {
        move |certificate: &mut rcgen::CertificateParams| {
            certificate.not_after = rcgen::date_time_ymd(year, 1, 1)
        }
    };

    authority.sign_with("node", until_year(2001));
    is_refused("expired on");
    other.sign("node");
    is_refused("is not signed by an authority");
    let elsewhere = vec![rcgen::SanType::DnsName("elsewhere.example".try_into().unwrap())];
    authority.sign_with("node", |certificate| certificate.subject_alt_names = elsewhere);
    is_refused("not valid for any name");
    write(dir, "node.key", &rcgen::KeyPair::generate().unwrap().serialize_pem());
    is_refused("does not belong to");

    authority.sign_with("node", until_year(2100));
    until("the new expiry is a metric", || {
        node.fetch("/metrics").contains("odgm_certificate_expiry_timestamp_seconds 4102444800")
    });
    until("it is presented", is_reached);
    assert!(problems(&node) == "[]" && !node.log().contains("clients must reconnect"), "{}", node.log());

    Authority::create(dir, "ca").sign("node");
    until("a new authority is installed with its certificate", is_reached);
}

#[tokio::test(flavor = "multi_thread")]
async fn all_listeners_survive_a_reload_while_clients_are_connected() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    Authority::create(dir, "ca").sign("node");
    write(dir, "alice", "password of alice");
    write(dir, "odgm.yaml", &format!("{USERS}{TLS}"));
    let ports: [HeldPort; 5] = std::array::from_fn(|_| HeldPort::any());
    // zenoh itself serves the last two endpoints and must rebind them.
    let kinds = [
        ("tcp", ""),
        ("tls", ""),
        ("quic", ""),
        ("tcp", "#retry_period_init_ms=100"),
        ("quic", "?multistream=auto"),
    ];
    let endpoints = Vec::from_iter(
        kinds.iter().zip(&ports).map(|((protocol, _), port)| format!("{protocol}/{}", port.address())),
    );
    let listen = Vec::from_iter(
        endpoints.iter().zip(kinds).map(|(endpoint, (_, options))| format!("{endpoint}{options}")),
    );
    let mut node = Node::start_with(Some(&dir.join("odgm.yaml")), &[&format!("zenoh.listen={listen:?}")]);
    let authority = format!("{:?}", dir.join("ca.pem"));
    let mut connected = Vec::new();
    for endpoint in &endpoints {
        let settings = [("mode", "\"client\""), ("transport/link/tls/root_ca_certificate", &authority)];
        connected.push(super::open(endpoint, "alice", &settings).await);
    }
    write(dir, "alice", "second password");
    node.signal_reload();
    for endpoint in &endpoints {
        until(endpoint, || {
            run(endpoint, dir, ("alice", "second password"), &["access", "whoami"]).0 == Some(0)
        });
    }
    assert!(node.ended().is_none());
}
