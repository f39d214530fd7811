//! The token, the certificate and the log of the HTTP port.

use odgm_harness::{Authority, Node, until};

use super::WRITABLE;
use super::curl::{curl, curl_url};

const TOKEN: &str = "the token of this test";

#[test]
fn a_forwarded_request_needs_the_token() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("token"), TOKEN).unwrap();
    let mut node =
        Node::start_with(None, &[WRITABLE, &format!("http.token_file={}/token", dir.path().display())]);
    let statuses = |node: &Node, options: &[&str]| {
        ["metrics", "odgm/default/**", "livez?from=kubelet"].map(|path| curl(node, path, options).status)
    };
    let shown = format!("-HAuthorization: Bearer {TOKEN}");
    assert_eq!(statuses(&node, &[]), [200; 3]);
    for option in [
        "-HX-Forwarded-For: 192.0.2.7",
        "-HForwarded: for=_a",
        "-HVia: 1.1 a",
        "-HX-Forwarded-Proto: https",
        "--http1.0",
    ] {
        assert_eq!(
            (statuses(&node, &[option]), statuses(&node, &[option, &shown])),
            ([401, 401, 200], [200; 3]),
            "{option}"
        );
    }
    assert_eq!(statuses(&node, &["--interface", "127.0.0.6"]), [401, 401, 200]);
    node.kill();
    node.set("http.trust_localhost=false");
    node.restart();
    assert_eq!((statuses(&node, &[]), statuses(&node, &[&shown])), ([401, 401, 200], [200; 3]));
    assert!(!node.log().contains("login failed"));
    assert_eq!(statuses(&node, &["-HAuthorization: Bearer a guess"]), [401, 401, 200]);
    assert!(
        node.log().matches("HTTP login failed: wrong token").count() == 1 && !node.log().contains("a guess")
    );
}

#[test]
fn administrative_changes_and_failed_logins_are_logged() {
    let users = "access.users={ada: {password: password of ada, roles: [admin]}, bob: {password: password of bob, roles: [reader]}}";
    let node = Node::start_with(None, &[WRITABLE, users]);
    let post = |login: &str, path: &str| {
        curl(&node, &format!("odgm/@admin/{path}"), &["--user", login, "-d", "{}"]).status
    };
    assert_eq!(post("ada:password of ada", "collections/jobs?op=create&rid=r1"), 200);
    assert_eq!(post("bob:password of bob", "collections/jobs?op=delete"), 403);
    assert_eq!(post("ada:password of ada", "collections/jobs?op=delete"), 200);
    assert_eq!(post("ada:password of ada", "shards/default/0?op=snapshot"), 200);
    assert_eq!(post("ada:password of ada", "collections?op=list"), 200);
    assert_eq!(post("eve\nINFO forged:a guess", "collections?op=list"), 401);
    let log = node.log();
    for words in [
        &[
            "over HTTP",
            "op=\"create\"",
            "collections/jobs",
            "user=\"ada\"",
            "address=127.0.0.1:",
            "rid=\"r1\"",
        ][..],
        &["op=\"create\"", "key=\"collections/jobs\"", "result=\"OK\"", "rid=\"r1\""],
        &["op=\"delete\"", "user=\"bob\"", "refused=\"FORBIDDEN\""],
        &["op=\"delete\"", "key=\"collections/jobs\"", "result=\"OK\""],
        &["op=\"snapshot\"", "key=\"shards/default/0\"", "result=\"OK\""],
        &["HTTP login failed", r#"user="eve\nINFO forged""#, "address=127.0.0.1:"],
    ] {
        assert!(log.lines().any(|line| words.iter().all(|word| line.contains(word))), "{words:?}\n{log}");
    }
    assert!(!["op=\"list\"", "a guess", "password of"].iter().any(|text| log.contains(text)), "{log}");
}

#[test]
fn an_expired_certificate_does_not_replace_a_valid_one() {
    let mut node = Node::start();
    let dir = node.dir().to_owned();
    let file = |name: &str| dir.join(name).display().to_string();
    let authority = Authority::create(&dir, "ca");
    let sign = |year| authority.sign_with("http", |it| it.not_after = rcgen::date_time_ymd(year, 1, 1));
    sign(2100);
    node.kill();
    let files = format!("http={{certificate_file: {}, key_file: {}}}", file("http.pem"), file("http.key"));
    node.set(&files);
    node.launch();
    let get = |path: &str| {
        curl_url(&format!("https://{}/{path}", node.http.address()), &["--cacert", &file("ca.pem")]).body
    };
    let expiry = "odgm_http_certificate_expiry_timestamp_seconds 4102444800\n";
    until("the expiry is reported", || get("metrics").contains(expiry));
    sign(2001);
    until("the problem is reported", || get("status").contains("expired on"));
    assert!(get("metrics").contains(expiry) && get("metrics").contains("odgm_access_problems 1\n"));
    assert!(!odgm_harness::odgm(&["config", "check", "--set", &files]).status.success());
    sign(2101);
    until("the next one is installed", || {
        !get("metrics").contains(expiry) && get("metrics").contains("odgm_access_problems 0\n")
    });
}
