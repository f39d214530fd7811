//! Watches that miss nothing, and the history of a key.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use odgm_harness::{DEADLINE, Node, program, stderr};
use odgm_shard_client::{Event, GridClient, Resumed, Seen};
use odgm_shard_protocol::protocol::Code;
use odgm_transport::tcp_proxy::TcpProxy;
use serde_json::json;

/// A running `odgm watch`.
struct Watching {
    process: Child,
    lines: Receiver<String>,
}

impl Watching {
    fn start(endpoint: &str, arguments: &[&str]) -> Self {
        let mut command = Command::new(program());
        command.args(["--connect", endpoint, "watch"]).args(arguments);
        let mut process = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut told = String::new();
        BufReader::new(process.stderr.as_mut().unwrap()).read_line(&mut told).unwrap();
        assert!(told.contains("watching"), "{told}");
        let (printed, (sender, lines)) = (BufReader::new(process.stdout.take().unwrap()), channel());
        std::thread::spawn(move || {
            printed.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Watching { process, lines }
    }

    fn line(&self) -> String {
        self.lines.recv_timeout(DEADLINE).expect("the watch prints a line")
    }
}

impl Drop for Watching {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

async fn next(watch: &mut Resumed<'_>) -> (Seen, Event) {
    tokio::time::timeout(DEADLINE, watch.next()).await.unwrap().unwrap().unwrap()
}

#[test]
fn history_and_an_initial_watch_print_versions_with_their_times() {
    let node = Node::start_with(None, &["collections=[{name: default, partitions: 1}]"]);
    for line in ["put default/a 1", "put default/a/e 2", "delete default/a", "put default/a 3"] {
        node.done(&Vec::from_iter(line.split(' ')));
    }
    let history = node.done(&["history", "default/a"]);
    let (times, changes): (Vec<_>, Vec<_>) =
        history.lines().map(|line| line.split_once('\t').unwrap()).unzip();
    assert_eq!(changes, ["put\tdefault/a\t1\t1", "delete\tdefault/a\t4", "put\tdefault/a\t5\t3"]);
    assert!(
        times.is_sorted() && times.iter().all(|time| time.len() == 24 && time.ends_with('Z')),
        "{history}"
    );
    let newest = node.json(&["history", "default/a", "--limit", "1"]);
    assert_eq!(
        (&newest[0]["value"], &newest[0]["time"], newest.get(1)),
        (&json!("3"), &json!(times[2]), None)
    );
    assert_eq!(node.json(&["history", "default/none"]), json!([]));
    assert!(stderr(&node.run(&["history", "default/none"])).contains("no change of default/none"));

    let watch = Watching::start(node.endpoint(), &["default", "--initial", "--time"]);
    assert_eq!(watch.line(), history.lines().last().unwrap());
    node.done(&["delete", "default/a"]);
    assert!(watch.line().ends_with("Z\tdelete\tdefault/a\t6"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plain_watch_fills_the_gap_after_a_reconnect_without_the_permission_to_read() {
    let node = Node::start_with(
        None,
        &[
            "collections=[{name: default, partitions: 1}]",
            "access.users.w={password: password of w, roles: [writer]}",
            "access.users.e={password: password of e, roles: [listener]}",
            "access.roles.listener=[{collections: [default], objects: [a], allow: [events]}]",
        ],
    );
    let [writer, listener] = ["w", "e"].map(|user| {
        let file = node.dir().join(user);
        std::fs::write(&file, format!("password of {user}")).unwrap();
        [format!("--user={user}"), format!("--password-file={}", file.display())]
    });
    let put = |key: &str| node.done(&["put", key, "x", &writer[0], &writer[1]]);
    put("default/a-before");
    let proxy = TcpProxy::to(node.endpoint());
    let watch = Watching::start(proxy.endpoint(), &["default/a$*", &listener[0], &listener[1]]);
    proxy.there().close();
    put("default/a-lost");
    put("default/other");
    proxy.there().restore();
    assert_eq!(watch.line(), "put\tdefault/a-lost\t2\tx");
    put("default/other");
    put("default/a-live");
    assert_eq!(watch.line(), "put\tdefault/a-live\t5\tx");
}

#[test]
fn a_plain_watch_waits_for_events_to_be_enabled_and_follows_a_recreated_collection() {
    let node = Node::start_with(None, &["collections=[]"]);
    let describe = |op: &str, description: &str| {
        assert!(node.run_with(&["collection", op, "c", "--file", "-"], description).status.success());
    };
    describe("create", "{partitions: 2, events: {enabled: false}}");
    let watch = Watching::start(node.endpoint(), &["c"]);
    assert!(node.refused(&["history", "c/a"]).contains("UNSUPPORTED"));
    describe("update", "{events: {enabled: true}}");
    odgm_harness::until("the watch prints an event", || {
        node.done(&["put", "c/a", "old"]);
        watch.lines.try_recv().is_ok()
    });
    node.done(&["collection", "delete", "c"]);
    node.done(&["collection", "create", "c", "--partitions", "3"]);
    node.done(&["put", "c/a", "new"]);
    let first = std::iter::repeat_with(|| watch.line()).find(|line| !line.ends_with("old"));
    assert_eq!(first.unwrap(), "put\tc/a\t1\tnew");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_of_one_object_needs_no_replay_for_the_changes_of_others() {
    let node = Node::start_with(None, &["collections=[{name: default, partitions: 1}]"]);
    let client = node.client().await;
    let objects = client.collection("default").unwrap();
    let mut watch = objects.watch_from_now("a/**").await.unwrap();
    let mut live = 0;
    for _ in 0..20 {
        objects.put("other", "x").await.unwrap();
        let put = objects.put("a/e", "x").await.unwrap();
        let (seen, event) = next(&mut watch).await;
        assert_eq!(event.found.revision, put.revision);
        live += usize::from(seen == Seen::Live);
    }
    assert!(live >= 10, "only {live} changes were taken from events");
    client.session().close().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_watch_of_one_object_advances_and_still_finds_a_lost_event() {
    let node = Node::start_with(None, &["collections=[{name: default, partitions: 2}]"]);
    let proxy = TcpProxy::to(node.endpoint());
    let (writer, watcher) = (node.client().await, GridClient::connect(proxy.endpoint()).await.unwrap());
    let objects = writer.collection("default").unwrap();
    let mut watch = watcher.collection("default").unwrap().watch_from_now("a").await.unwrap();
    let began = watch.places().clone();
    let checked = async {
        while *watch.places() == began {
            for number in 0..8 {
                objects.put(&format!("other-{number}"), "x").await.unwrap();
            }
            assert!(tokio::time::timeout(Duration::from_millis(200), watch.next()).await.is_err());
        }
    };
    tokio::time::timeout(DEADLINE, checked).await.unwrap();
    proxy.there().close();
    let put = objects.put("a", "lost").await.unwrap();
    objects.put("other-0", "x").await.unwrap();
    proxy.there().restore();
    let (seen, event) = next(&mut watch).await;
    assert_eq!((seen, event.found.revision), (Seen::Replayed, put.revision));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_with_values_returns_each_version_once_while_its_pages_are_overwritten() {
    let node = Node::start_with(None, &["collections=[{name: default, partitions: 1}]"]);
    let client = node.client().await;
    let objects = client.collection("default").unwrap();
    let steps =
        Vec::from_iter((0..3500).map(|n| json!({"put": {"object": format!("k{n:04}"), "value": "0"}})));
    let stored = node.run_with(&["txn", "default", "--file", "-"], &json!({"then": steps}).to_string());
    assert!(stored.status.success(), "{stored:?}");
    let mut watch = objects.watch_with_values("**").await.unwrap();
    let mut versions = BTreeMap::<_, Vec<_>>::new();
    for number in 0..3500 + 2 {
        let (seen, event) = next(&mut watch).await;
        assert_eq!(seen == Seen::Listed, number < 3500);
        versions.entry(event.key.to_string()).or_default().push(event.found.value);
        // The last page is not requested before the first is consumed.
        if number == 0 {
            for (key, value) in [("k3499", "1"), ("k3499", "2"), ("k0000", "1"), ("k0000", "2")] {
                objects.put(key, value).await.unwrap();
            }
        }
    }
    assert_eq!(versions["k0000"], ["0", "1", "2"]);
    assert_eq!(versions["k3499"], ["2"]);
    client.session().close().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_compaction_one_watch_reports_the_loss_and_the_other_returns_the_differences() {
    let node = Node::start_with(
        None,
        &["collections=[{name: default, partitions: 1, events: {retain: {count: 2}}}]"],
    );
    let proxy = TcpProxy::to(node.endpoint());
    let (writer, reader) = (node.client().await, GridClient::connect(proxy.endpoint()).await.unwrap());
    let (objects, remote) = (writer.collection("default").unwrap(), reader.collection("default").unwrap());
    for key in ["kept", "gone"] {
        objects.put(key, "x").await.unwrap();
    }
    let (mut plain, mut values) =
        (remote.watch_from_now("*").await.unwrap(), remote.watch_with_values("*").await.unwrap());
    next(&mut values).await;
    next(&mut values).await;
    proxy.there().close();
    objects.delete("gone").await.unwrap();
    for number in 0..20 {
        objects.put("new", number.to_string()).await.unwrap();
    }
    proxy.there().restore();
    let differences = [next(&mut values).await.1, next(&mut values).await.1];
    assert_eq!(
        differences.map(|event| (event.key.to_string(), event.deleted)),
        [("new".into(), false), ("gone".into(), true)]
    );
    let lost = tokio::time::timeout(DEADLINE, plain.next()).await.unwrap();
    assert_eq!(lost.unwrap_err().code(), Some(Code::Compacted));
    while next(&mut plain).await.1.found.value != "19" {}
    writer.session().close().unwrap();
    reader.session().close().unwrap();
}
