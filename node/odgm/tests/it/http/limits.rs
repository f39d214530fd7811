//! The limits of the HTTP port. No kind of request starves another, and none starves the probes.

use odgm_harness::{Node, until};

use super::connection::Connection;
use super::curl::{Stream, curl};
use super::{WRITABLE, put};

const EVENTS: &str = "GET /odgm/@ev/default/*/a HTTP/1.1\r\nAccept: text/event-stream";

fn await_open(node: &Node, kind: &str, count: usize) {
    let line = format!("odgm_http_open{{kind=\"{kind}\"}} {count}\n");
    until(&line, || node.fetch("/metrics").contains(&line));
}

#[test]
fn each_kind_is_refused_at_its_own_limit_and_the_others_are_served() {
    let limits = "http.limits={connections: 2, event_streams: 1, lists: 1, waits: 1}";
    let node = Node::start_with(None, &[WRITABLE, limits]);
    node.run_with(&["put", "default/large", "-"], &"x".repeat(4 << 20));
    assert_eq!(curl(&node, "odgm/default/*/dock?op=lock&ttl=1h", &["-XPOST"]).status, 200);
    let (list, lock) = ("odgm/default/*/large?end=1", "odgm/default/*/dock?op=lock&ttl=1m&wait=1h");
    // An upload keeps its connection for a minute, and an idle client only for ten seconds.
    let upload = || Connection::open(&node).send("PUT /odgm/default/*/b HTTP/1.1\r\nContent-Length: 9", b"x");
    await_open(&node, "connections", 1);
    let mut uploads = Vec::new();
    until("the connections are used up", || {
        uploads.push(upload());
        curl(&node, "odgm/default/*/dock", &[]).status == 503
    });
    let _silent: Vec<_> = (0..600).map(|_| Connection::open(&node)).collect();

    let mut stream = Stream::open(&node, "odgm/@ev/default/*/a", &[]).unwrap();
    let mut unread = Connection::open(&node).send("GET /odgm/default/** HTTP/1.1", b"");
    assert!(unread.line_with("HTTP/1.1").contains("200"));
    let mut waiter = Connection::open(&node).send(&format!("POST /{lock} HTTP/1.1"), b"");
    await_open(&node, "waits", 1);
    for (path, options, limit) in
        [(list, &[][..], "lists"), (lock, &["-XPOST"], "waits"), ("", &[], "connections")]
    {
        let reply = curl(&node, path, options);
        assert_eq!((reply.refusal().as_str(), reply.header("retry-after")), ("503 BUSY", "1"));
        assert!(reply.body.contains(&format!("http.limits.{limit}")), "{reply:?}");
    }
    let refused =
        curl(&node, "odgm/@ev/default/**", &["-HAccept: text/event-stream", "-HLast-Event-ID: 1.2"]);
    assert!(refused.status == 200 && refused.body.starts_with("retry: "), "{refused:?}");
    assert!(refused.body.contains("\nid: 1.2\nevent: busy\n"), "{refused:?}");
    assert_eq!(["livez", "readyz", "metrics", "status"].map(|path| curl(&node, path, &[]).status), [200; 4]);

    node.done(&["put", "default/a", "1"]);
    node.done(&["delete", "default/dock"]);
    assert!(stream.event().is_some() && waiter.line_with("HTTP/1.1").contains("200"));
    drop((stream, unread, waiter, uploads));
    ["event_streams", "lists", "waits"].iter().for_each(|kind| await_open(&node, kind, 0));
    until("the connections are free", || put(&node, "a", "2", &[]).status == 200);
}

#[test]
fn a_body_occupies_only_what_has_arrived_and_small_ones_always_fit() {
    let node = Node::start_with(None, &[WRITABLE, "http.limits={body_bytes: 1MiB, response_bytes: 5MiB}"]);
    let begin = |header: &str, body: &[u8]| {
        Connection::open(&node).send(&format!("PUT /odgm/default/*/a HTTP/1.1\r\n{header}"), body)
    };
    let status = |bytes: usize| {
        begin(&format!("Content-Length: {bytes}"), &vec![b'x'; bytes]).line_with("HTTP/1.1")[9..12].to_owned()
    };
    let _slow = [begin("Transfer-Encoding: chunked", b"1\r\nx\r\n"), begin("Content-Length: 8000000", b"x")];
    await_open(&node, "connections", 3);
    assert_eq!(status(4 << 20), "200");
    let mut stalled = Vec::new();
    until("the memory is used up", || {
        stalled.push(begin("Content-Length: 1000000", &[b'x'; 900_000]));
        status(4 << 20) == "503"
    });

    let mut unread = Connection::open(&node).send("GET /odgm/default/*/a HTTP/1.1", b"");
    assert!(unread.line_with("HTTP/1.1").contains("200"));
    assert_eq!(curl(&node, "odgm/default/*/a", &[]).refusal(), "503 BUSY");
    assert_eq!(curl(&node, "odgm/default/*/*", &[]).lines().len(), 1);
    assert_eq!(
        (put(&node, "b", "small", &[]).status, curl(&node, "odgm/default/*/b", &[]).status),
        (200, 200)
    );
    drop((stalled, unread));
    until("the memory is free", || {
        curl(&node, "odgm/default/*/a", &[]).status == 200 && status(4 << 20) == "200"
    });
}

#[test]
fn stalled_readers_of_large_values_do_not_delay_small_ones() {
    let node = Node::start_with(
        None,
        &[WRITABLE, "http.limits.response_bytes=1MiB", "collections=[{name: default, partitions: 1}]"],
    );
    node.run_with(&["put", "default/a", "-"], &"x".repeat(2 << 20));
    node.done(&["put", "default/b", "small"]);
    let heads = [EVENTS.replace("/a ", "/a?from=1 "), "GET /odgm/default/** HTTP/1.1".to_owned()];
    let _stalled: Vec<_> =
        (0..20).flat_map(|_| &heads).map(|head| Connection::open(&node).send(head, b"")).collect();
    await_open(&node, "event_streams", 20);
    // The stalled connections stay for a minute.
    let mut stream = Stream::open(&node, "odgm/@ev/default/*/b?from=1", &["--max-time", "50"]).unwrap();
    assert_eq!(stream.event().unwrap().1["value"], "small");
    until("a small list is served", || curl(&node, "odgm/default/*/*?keys=1", &[]).status == 200);
}
