//! The table of roles and operations, over HTTP.

use odgm_harness::{Node, until};

use super::{ASKED, CONFIGURATION, PUT, USERS, WATCHED, may};
use crate::http::curl::{Stream, curl};

fn login(user: &str) -> String {
    format!("{user}:password of {user}")
}

/// HTTP has no requests across collections.
fn names_collection(selector: &str) -> bool {
    let collection = selector.split(['/', '?']).skip(1).find(|chunk| !chunk.starts_with('@'));
    !collection.unwrap().contains('*')
}

#[test]
fn each_role_is_allowed_the_same_operations_as_over_zenoh() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("odgm.yaml");
    std::fs::write(&file, CONFIGURATION).unwrap();
    let node = Node::start_with(Some(&file), &["http.data=true"]);
    for user in USERS {
        let login = login(user);
        let status = |method, path: &str| curl(&node, path, &["--user", &login, "-X", method]).status;
        let asked =
            ASKED.iter().map(|(key, who)| (if key.contains("@cmd") { "POST" } else { "GET" }, *key, *who));
        let written = PUT.iter().flat_map(|(key, who)| [("PUT", *key, *who), ("DELETE", *key, *who)]);
        for (method, selector, who) in asked.chain(written).chain([("GET", "console/overview", "admin")]) {
            let status = status(method, selector);
            if names_collection(selector) {
                assert!(status != 401 && status < 500, "{user} {selector}: {status}");
                assert_eq!(status != 403, may(who, user), "{user} {method} {selector}: {status}");
            } else {
                assert_eq!(status, 400, "{selector}");
            }
        }
        for (key, who) in WATCHED.iter().filter(|(key, _)| key.contains("@ev") && names_collection(key)) {
            assert_eq!(
                Stream::open(&node, key, &["--user", &login]).is_some(),
                may(who, user),
                "{user} {key}"
            );
        }
    }
    for options in
        [&[][..], &["--user", "admin:wrong"], &["--user", "nobody:"], &["-H", "Authorization: Basic ?"]]
    {
        for path in ["odgm/default/*/a", "console/overview", "console/session"] {
            let reply = curl(&node, path, options);
            assert_eq!(reply.refusal(), "401 FORBIDDEN", "{options:?}");
            assert!(reply.header("www-authenticate").starts_with("Basic"));
        }
    }

    let mut stream = Stream::open(&node, "odgm/@ev/robots/**", &["--user", &login("reader")]).unwrap();
    assert_eq!(curl(&node, "odgm/robots/*/a", &["--user", &login("writer"), "-X", "PUT"]).status, 200);
    assert_eq!(stream.event().unwrap().1["object"], "a");
    std::fs::write(&file, CONFIGURATION.replace("password of reader", "another password")).unwrap();
    until("the old password fails", || {
        curl(&node, "odgm/robots/*/a", &["--user", &login("reader")]).status == 401
    });
    assert_eq!(stream.event(), None);
}
