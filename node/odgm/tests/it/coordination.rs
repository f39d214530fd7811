//! Locks, work queues and merges on real nodes, through the Rust client and a plain zenoh session.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use odgm::{ClientOptions, Code, Collection, GridClient};
use odgm_harness::{Cluster, DEADLINE, Node, Setup, eventually};
use odgm_transport::options::SessionOptions;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::zenoh_client::{ask, send, session};

const LONG: Duration = Duration::from_secs(600);

async fn holder(locks: &Collection<'_>) -> Option<String> {
    locks.get("dock").await.unwrap().map(|found| String::from_utf8(found.value.to_vec()).unwrap())
}

/// Returns the number of callers that wait for the lock `dock`, by joining the queue and leaving it again.
pub(crate) async fn waiters(node: &Node, collection: &str) -> Option<u64> {
    let session = session(node.endpoint()).await;
    let answers =
        ask(&session, &format!("odgm/@cmd/{collection}/*/dock?op=lock;ttl=1s;wait=1ms;rid=probe"), None)
            .await;
    ask(&session, &format!("odgm/@cmd/{collection}/*/dock?op=lock;ttl=1s;wait=0;rid=probe"), None).await;
    Some(answers.errors.first()?["position"].as_u64()? - 1)
}

#[tokio::test(flavor = "multi_thread")]
async fn holder_and_waiters_survive_the_loss_of_the_leader() {
    let mut cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    let leader = cluster.await_serving("default");
    let other = (leader + 1) % 3;
    let locks = cluster.client(other).await.collection("default").unwrap();
    let first = locks.lock("dock", LONG).holder("first").await.unwrap();
    let mut waiting = Vec::new();
    for (number, name) in ["z", "a", "m"].into_iter().enumerate() {
        waiting.push((name, tokio::spawn(locks.lock("dock", LONG).holder(name).into_future())));
        let is_queued = async || waiters(&cluster[other], "default").await == Some(number as u64 + 1);
        eventually("the caller is queued", is_queued).await;
    }
    let impatient = locks.lock("dock", LONG).wait(Duration::from_millis(100)).await;
    assert_eq!(impatient.unwrap_err().code(), Some(Code::Locked));
    let (_, cancelled) = waiting.remove(1);
    cancelled.abort();
    eventually("two callers have left", async || waiters(&cluster[other], "default").await == Some(2)).await;

    cluster[leader].kill();
    let mut lock = first;
    for (name, next) in waiting {
        assert!(lock.is_held() && !next.is_finished());
        let token = lock.token();
        lock.release().await.unwrap();
        lock = timeout(DEADLINE, next).await.unwrap().unwrap().unwrap();
        assert!(lock.token() > token);
        assert_eq!(holder(&locks).await.as_deref(), Some(name));
    }
    drop(lock);
    eventually("a dropped lock is released", async || holder(&locks).await.is_none()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_is_lost_when_its_node_stops_or_its_collection_is_created_again() {
    let node = Node::start();
    let create = ["collection", "create", "locks", "--replication", "none", "--partitions", "1"];
    node.done(&create);
    let locks = node.client().await.collection("locks").unwrap();
    let stale = locks.lock("dock", LONG).await.unwrap();
    node.done(&["collection", "delete", "locks", "--yes"]);
    node.done(&create);
    let lock = locks.lock("dock", Duration::from_secs(4)).holder("new").await.unwrap();
    assert_eq!(lock.token(), stale.token());
    stale.release().await.unwrap();
    assert_eq!(holder(&locks).await.as_deref(), Some("new"));

    eventually("the lock is renewed", async || locks.get("dock").await.unwrap().unwrap().revision > 2).await;
    assert!(lock.is_held());
    node.freeze();
    timeout(DEADLINE, lock.lost()).await.unwrap();
    assert!(!lock.is_held());
    node.thaw();
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_workers_finish_each_object_once_including_an_abandoned_one() {
    let node = Node::start();
    node.done(&["collection", "create", "single", "--partitions", "1"]);
    for name in ["single", "default"] {
        let orders = node.client().await.collection(name).unwrap();
        assert!(orders.claim(LONG).await.unwrap().is_none());
        orders.put("abandoned", "abandoned").await.unwrap();
        let abandoned = orders.claim(Duration::from_secs(1)).without_renewal().await.unwrap().unwrap();
        let (report, mut finished) = tokio::sync::mpsc::unbounded_channel();
        let mut workers = tokio::task::JoinSet::new();
        for _ in 0..4 {
            let (orders, report) = (orders.clone(), report.clone());
            workers.spawn(async move {
                while let Some(mut claim) = orders.claim(LONG).wait(Duration::MAX).await.unwrap() {
                    let id = claim.id().to_string();
                    assert_eq!(claim.found().value, id);
                    claim.renew().await.unwrap();
                    claim.finish().await.unwrap();
                    report.send(id).unwrap();
                }
            });
        }
        let mut open: BTreeSet<String> = (0..20).map(|number| format!("order-{number}")).collect();
        for id in &open {
            orders.put(id, id.clone()).await.unwrap();
        }
        open.insert("abandoned".to_owned());
        while !open.is_empty() {
            assert!(open.remove(&timeout(DEADLINE, finished.recv()).await.unwrap().unwrap()));
        }
        assert_eq!(abandoned.finish().await.unwrap_err().code(), Some(Code::Conflict));
        assert_eq!(node.done(&["list", name, "--count"]), "0");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_merges_lose_no_field_and_bad_requests_name_their_cause() {
    let node = Node::start();
    let robots = node.client().await.collection("default").unwrap();
    let merge =
        async |field: usize| robots.merge("r7", json!({field.to_string(): field}).to_string()).await.unwrap();
    join_all((0..50).map(merge)).await;
    let found = robots.get("r7").await.unwrap().unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&found.value).unwrap().as_object().unwrap().len(), 50);
    assert_eq!(found.encoding, "application/json");

    node.done(&["merge", "default/r8", r#"{"a":1.10}"#, "--ttl", "1h"]);
    let step = r#"{"if": [{"object": "r8", "created_revision": 0}],
                   "else": [{"merge": {"object": "r8", "patch": {"b": 2.50}}}]}"#;
    assert!(node.run_with(&["txn", "default", "--file", "-"], step).status.success());
    let merged = node.json(&["get", "default/r8"]);
    assert!(merged["value"] == r#"{"a":1.10,"b":2.50}"# && merged["expires_unix_ms"].is_u64(), "{merged}");
    assert!(node.refused(&["merge", "default/r9", "{}", "--if-present"]).contains("NOT_FOUND"));
    assert!(
        node.refused(&["touch", "default/r8", "--ttl", "1s", "--if-created", "999"]).contains("CONFLICT")
    );

    node.done(&["collection", "create", "loose", "--replication", "mst", "--partitions", "1"]);
    let (session, deep) = (session(node.endpoint()).await, "[".repeat(33) + &"]".repeat(33));
    let long = "x".repeat(4097);
    for (selector, payload, code, cause) in [
        ("default/*/a?op=merge", "{", "INVALID_PARAMETER", "not JSON"),
        ("default/*/a?op=merge", &*deep, "INVALID_PARAMETER", "the limit is 32"),
        ("default/*/a?op=lock", "", "INVALID_PARAMETER", "ttl is missing"),
        ("default/*/a?op=lock;ttl=1s;wait=2h", "", "INVALID_PARAMETER", "up to 1h"),
        ("default/*/a?op=lock;ttl=1s", &*long, "TOO_LARGE", "4096"),
        ("default/*/a/b?op=lock;ttl=1s", "", "INVALID_KEY", "not an entry"),
        ("default/*/a?op=claim;ttl=1s", "", "INVALID_KEY", "{partition}"),
        ("default/*/a?op=delete;if_created=1;if_revision=1", "", "INVALID_PARAMETER", "mutually exclusive"),
        ("loose/0/a?op=merge", "{}", "UNSUPPORTED", "merge"),
        ("loose/0/a?op=lock;ttl=1s", "", "UNSUPPORTED", "lock"),
        ("loose/0?op=claim;ttl=1s", "", "UNSUPPORTED", "claim"),
        ("loose/0/a?op=touch;ttl=1s;if_created=1", "", "UNSUPPORTED", "condition"),
    ] {
        let answers = send(&session, &format!("odgm/@cmd/{selector}"), payload).await;
        assert_eq!(answers.codes(), [code], "{selector}");
        assert!(answers.errors[0]["message"].as_str().unwrap().contains(cause), "{:?}", answers.errors);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_write_rate_does_not_refuse_the_renewal_of_a_lock() {
    let node = Node::start();
    crate::quota::describe(&node, "create", "slow", "partitions: 1\nlimits: {writes_per_second: 1}\n");
    let lock = node.client().await.collection("slow").unwrap().lock("dock", LONG).await.unwrap();
    let session = session(node.endpoint()).await;
    let renewal = format!("odgm/@cmd/slow/0/dock?op=touch;ttl=10m;if_created={}", lock.token());
    for _ in 0..50 {
        assert!(ask(&session, &renewal, None).await.errors.is_empty());
    }
    let mut refused = 0;
    for _ in 0..50 {
        refused += usize::from(
            ask(&session, "odgm/@cmd/slow/0/dock?op=touch;ttl=10m", None).await.codes() == ["BUSY"],
        );
    }
    assert!(refused > 0, "other writes are limited");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_claim_outlasts_a_restart_that_exceeds_the_deadline() {
    let mut node = Node::start();
    node.done(&["put", "default/job", "x"]);
    let deadline = Duration::from_secs(3);
    let options = ClientOptions { deadline, ..ClientOptions::default() };
    let grid =
        GridClient::open(&SessionOptions::client(vec![node.endpoint().to_owned()]), options).await.unwrap();
    let claim = grid.collection("default").unwrap().claim(LONG).wait(DEADLINE).await.unwrap().unwrap();
    node.kill();
    let mut finishing = tokio::spawn(claim.finish());
    assert!(timeout(deadline * 3 / 2, &mut finishing).await.is_err());
    node.restart();
    timeout(DEADLINE, finishing).await.unwrap().unwrap().unwrap();
    assert!(node.client().await.collection("default").unwrap().get("job").await.unwrap().is_none());
}
