//! Access control that changes while the node runs.

use std::path::Path;

use odgm_harness::{Node, odgm, stderr, stdout, until};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

use super::tls::sign;

const USERS: &str = "
access:
  users:
    alice: {password_file: DIR/alice, roles: [writer]}
    bob: {password: password of bob, roles: [reader]}
collections: [{name: default}]
";

fn write(dir: &Path, name: &str, text: &str) {
    std::fs::write(dir.join(name), text.replace("DIR", &dir.display().to_string())).unwrap();
}

/// What a user gets for a command: the exit code, and what was printed.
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
    if endpoint.starts_with("quic") {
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
    assert_eq!(run(bob, &["put", "default/a", "bye"]).0, Some(3));

    write(dir, "alice", "second password");
    until("the new password is taken", || {
        run(second, &["get", "default/a", "--raw"]) == (Some(0), "hello".to_owned())
    });
    assert_eq!(run(first, &["get", "default/a"]).0, Some(3));

    write(dir, "odgm.yaml", "access: {users: {}}");
    until("the mistake is said", || node.log().contains("the client port stays as it is"));
    assert_eq!(run(bob, &["get", "default/a", "--raw"]).0, Some(0));

    let users = USERS.replace("bob: {password: password of bob", "carol: {password: password of carol");
    write(dir, "odgm.yaml", &users.replace("reader", "admin"));
    until("the new user may write", || run(carol, &["put", "default/a", "changed"]).0 == Some(0));
    assert_eq!(run(bob, &["get", "default/a"]).0, Some(3));
    assert_eq!(run(second, &["get", "default/a", "--raw"]), (Some(0), "changed".to_owned()));
}

/// Writes an authority, and a certificate of it for the node.
fn certify(dir: &Path) {
    let (key, mut authority) = (KeyPair::generate().unwrap(), CertificateParams::new(Vec::new()).unwrap());
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    write(dir, "ca.pem", &authority.self_signed(&key).unwrap().pem());
    sign(dir, &Issuer::new(authority, key), "node", "127.0.0.1");
}

#[test]
fn a_new_certificate_is_shown_without_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    certify(dir);
    write(dir, "alice", "first password");
    let tls = "{listen_certificate: DIR/node.pem, listen_private_key: DIR/node.key}";
    write(dir, "odgm.yaml", &format!("{USERS}zenoh: {{config: {{transport: {{link: {{tls: {tls}}}}}}}}}"));
    let port = std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let endpoint = format!("quic/127.0.0.1:{port}");
    let node = Node::start_with(Some(&dir.join("odgm.yaml")), &[&format!("zenoh.listen={endpoint}")]);
    let run = |command: &[&str]| run(&endpoint, dir, ("alice", "first password"), command);
    assert_eq!(run(&["put", "default/a", "hello"]).0, Some(0));

    let key = std::fs::read(dir.join("node.key")).unwrap();
    certify(dir);
    let new = std::fs::read(dir.join("node.key")).unwrap();
    std::fs::write(dir.join("node.key"), key).unwrap();
    until("the mistake is said", || node.log().contains("the client port stays as it is"));
    std::fs::write(dir.join("node.key"), new).unwrap();
    // A client that gives up while the port opens would block it: see docs/known-issues.md.
    until("the port is open again", || node.log().matches("listening for clients").count() == 2);
    until("the new certificate is shown", || {
        run(&["get", "default/a", "--raw"]) == (Some(0), "hello".to_owned())
    });
}
