//! A thousand displays on the HTTP port. They keep the processors busy, so this test runs apart from the others.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "it/http/connection.rs"]
mod connection;

use odgm_harness::Node;

use self::connection::Connection;

#[test]
fn a_thousand_displays_are_served_in_bounded_memory() {
    let node = Node::start_with(None, &["http.data=true"]);
    let get = |path: &str, accepted: &str| {
        Connection::open(&node).send(&format!("GET {path} HTTP/1.1\r\nAccept: {accepted}"), b"")
    };
    let mut streams: Vec<_> = (0..1000).map(|_| get("/odgm/@ev/default/*/a", "text/event-stream")).collect();
    streams.iter_mut().for_each(|stream| assert_eq!(stream.line_with("retry: "), "retry: 1000"));
    node.done(&["put", "default/a", "first"]);
    let polled = std::iter::repeat_n("/odgm/default/*/a", 1000).chain(["/livez", "/readyz", "/metrics"]);
    let mut polls: Vec<_> = polled.map(|path| get(path, "*/*")).collect();
    polls.iter_mut().for_each(|poll| assert_eq!(poll.line_with("HTTP/1.1"), "HTTP/1.1 200 OK"));
    streams.iter_mut().for_each(|stream| drop(stream.line_with("first")));

    // The streams stop reading. Copies of these values for each of them would take 8 GiB.
    let before = node.resident_kib();
    for _ in 0..8 {
        assert!(node.run_with(&["put", "default/a", "-"], &"x".repeat(1 << 20)).status.success());
    }
    let mut other = get("/odgm/@ev/default/*/b?from=1", "text/event-stream");
    node.done(&["put", "default/b", "small"]);
    other.line_with("small");
    assert!(node.resident_kib() < before + (400 << 10), "{before} KiB, then {} KiB", node.resident_kib());
}
