//! Agreement with RFC 9110 and RFC 3986.

use odgm_harness::{Node, until};

use super::curl::{Stream, curl};
use super::{WRITABLE, put};

#[test]
fn a_body_that_is_not_the_value_is_refused() {
    let node = Node::start_with(None, &[WRITABLE]);
    assert_eq!(put(&node, "map", "whole", &["-H", "Content-Encoding: Identity"]).header("connection"), "");
    for (header, expected) in [
        ("Content-Range: bytes 4-4/5", "400 INVALID_PARAMETER"),
        ("Content-Encoding: identity, gzip", "415 UNSUPPORTED"),
        ("Transfer-Encoding: gzip, chunked", "501 UNSUPPORTED"),
    ] {
        let reply = put(&node, "map", "e", &["-H", header]);
        assert_eq!((reply.refusal().as_str(), reply.header("connection")), (expected, "close"));
    }
    assert_eq!(curl(&node, "odgm/default/*/map", &[]).body, "whole");
}

#[test]
fn an_escaped_character_is_never_syntax() {
    let node = Node::start_with(None, &[WRITABLE]);
    for key in ["bob/role", "site1%252Frobot1", "?key=..%2F."] {
        assert_eq!(put(&node, key, key, &[]).status, 200, "{key}");
        assert_eq!(curl(&node, &format!("odgm/%40near/default/%2A/{key}"), &[]).body, key);
    }
    for key in ["bob%2Frole", "%2A%2A", "%2A/role", "b%24*", "bob/%2a", "bob?key=a"] {
        assert_eq!(put(&node, key, "owner", &[]).refusal(), "400 INVALID_KEY", "{key}");
        assert_eq!(curl(&node, &format!("odgm/default/*/{key}"), &[]).refusal(), "400 INVALID_KEY", "{key}");
    }
    assert_eq!(curl(&node, "odgm/default%2F*%2Fbob/role", &[]).refusal(), "400 INVALID_KEY");
    let values =
        ["bob/role", "site1%2Frobot1", "../."].map(|key| node.done(&["get", &format!("default/{key}")]));
    assert_eq!(values, ["bob/role", "site1%252Frobot1", "?key=..%2F."]);
}

#[test]
fn conditions_take_lists_and_compare_as_specified() {
    let node = Node::start_with(None, &[WRITABLE]);
    let old = put(&node, "a", "0", &[]).header("etag").to_owned();
    for (method, headers, status) in [
        ("PUT", &["If-Match: OLD, TAG"][..], 200),
        ("PUT", &["If-Match: OLD", "If-Match: TAG"], 200),
        ("PUT", &["If-Match: OLD, \"x,y\""], 412),
        ("PUT", &["If-Match: W/TAG"], 412),
        ("PUT", &["If-None-Match: OLD"], 200),
        ("PUT", &["If-None-Match: OLD, W/TAG"], 412),
        ("PUT", &["If-Match: TAG", "If-None-Match: *"], 412),
        ("DELETE", &["If-None-Match: *"], 412),
        ("DELETE", &["If-Match: *", "If-None-Match: OLD"], 200),
        ("GET", &["If-Match: W/TAG"], 412),
        ("GET", &["If-Match: REVISION"], 200),
        ("GET", &["If-None-Match: OLD", "If-None-Match: W/TAG"], 304),
        ("GET", &["If-Match: OLD", "If-None-Match: TAG"], 412),
    ] {
        let before = put(&node, "a", "1", &[]);
        let fill = |line: &&str| {
            let line = line.replace("OLD", &old).replace("TAG", before.header("etag"));
            format!("-H{}", line.replace("REVISION", before.header("odgm-revision")))
        };
        let lines: Vec<_> = headers.iter().map(fill).collect();
        let options: Vec<_> = ["-X", method].into_iter().chain(lines.iter().map(String::as_str)).collect();
        assert_eq!(curl(&node, "odgm/default/*/a", &options).status, status, "{method} {headers:?}");
        let is_changed = curl(&node, "odgm/default/*/a", &[]).header("etag") != before.header("etag");
        assert_eq!(is_changed, status == 200 && method != "GET", "{method} {headers:?}");
    }
    let listed = format!("If-Match: {old}, {}", put(&node, "a", "1", &[]).header("etag"));
    let increment =
        || curl(&node, "odgm/default/*/a?op=increment", &["-XPOST", "-H", &listed, "-HIdempotency-Key: k"]);
    assert_eq!([increment(), increment()].map(|reply| reply.json()["value"].clone()), ["2", "2"]);
}

#[test]
fn a_wait_outlasts_the_window_of_request_ids() {
    let node = Node::start_with(None, &[WRITABLE, "limits.rid_window=2s"]);
    let lock = |parameters: &str, holder: &str| {
        curl(&node, &format!("odgm/default/*/dock?op=lock&{parameters}"), &["-d", holder])
    };
    assert_eq!(lock("ttl=8s", "first").status, 200);
    std::thread::scope(|threads| {
        let claim =
            threads.spawn(|| curl(&node, "odgm/@cmd/default/0?op=claim&ttl=1m&wait=6s", &["-d", "me"]));
        assert_eq!(lock("ttl=1m&wait=1m", "second").status, 200);
        // The lock is in another partition, or it could be claimed.
        assert_eq!(claim.join().unwrap().refusal(), "404 NOT_FOUND");
    });
    assert_eq!(curl(&node, "odgm/default/*/dock", &[]).body, "second");
}

#[test]
fn a_caller_that_was_refused_or_has_left_does_not_keep_the_lock() {
    let node = Node::start_with(None, &[WRITABLE]);
    let path = |wait: &str| format!("odgm/default/*/dock?op=lock&ttl=1h&wait={wait}");
    assert_eq!(curl(&node, &path("0"), &["-d", "holder"]).status, 200);
    assert_eq!(curl(&node, &path("200ms"), &["-d", "refused"]).refusal(), "423 LOCKED");
    assert_eq!(curl(&node, &path("1h"), &["-d", "left", "--max-time", "1"]).status, 0);
    assert_eq!(curl(&node, "odgm/default/*/dock", &["-X", "DELETE"]).status, 200);
    until("the lock is free", || curl(&node, "odgm/default/*/dock", &[]).status == 404);
}

#[test]
fn a_stream_delivers_every_change_although_it_holds_little_in_memory() {
    let node = Node::start_with(None, &[WRITABLE, "http.limits.response_bytes=1MiB"]);
    let mut streams =
        ["**", "*/o1$*"].map(|keys| Stream::open(&node, &format!("odgm/@ev/default/{keys}"), &[]).unwrap());
    let padding = |number| "x".repeat(if number % 100 == 1 { 700_000 } else { 100 });
    let row = |number| format!("{{\"id\":\"o{number}\",\"pad\":\"{}\"}}\n", padding(number));
    let rows: String = (0..2000).map(row).collect();
    assert!(
        node.run_with(&["import", "default", "-", "--id", "id", "--history", "always"], &rows)
            .status
            .success()
    );
    let read = |stream: &mut Stream, prefix: &str| {
        let mut expected: Vec<_> =
            (0..2000).map(|n| format!("o{n}")).filter(|id| id.starts_with(prefix)).collect();
        let object = |_| stream.event().unwrap().1["object"].as_str().unwrap().to_owned();
        let mut seen: Vec<_> = (0..expected.len()).map(object).collect();
        [&mut seen, &mut expected].iter_mut().for_each(|ids| ids.sort());
        assert_eq!(seen, expected);
    };
    // Only one large value fits, so a stream that is not read can hold up the other until it is disconnected.
    let [all, some] = &mut streams;
    std::thread::scope(|scope| {
        scope.spawn(|| read(all, "o"));
        read(some, "o1");
    });
}

#[test]
fn a_stream_finds_its_object_and_reports_history_that_is_gone() {
    let node =
        Node::start_with(None, &[WRITABLE, "collections=[{name: default, events: {retain: {count: 3}}}]"]);
    let mut stream = Stream::open(&node, "odgm/@ev/default/0/alice", &[]).unwrap();
    until("the first change is dropped", || {
        put(&node, "alice", "x", &[]).status == 200
            && curl(&node, "odgm/@ev/default/*/alice?from=1", &[]).status == 410
    });
    assert_eq!(stream.event().unwrap().1["partition"], 3);
    let mut stream = Stream::open(&node, "odgm/@ev/default/*/alice?from=1", &[]).unwrap();
    assert_eq!([stream.event(), stream.event()].map(|event| event.unwrap().0), ["compacted", "put"]);
}
