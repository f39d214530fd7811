//! Collection quotas.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use odgm_harness::{Cluster, DEADLINE, Node, Setup};
use odgm_shard_server::cluster::program::FORMATS;
use odgm_shard_server::state::usage::KEY_OVERHEAD_BYTES;

use crate::zenoh_client::{self, Answers, ask, session};

pub(crate) fn describe(node: &Node, op: &str, name: &str, description: &str) {
    let file = node.data_dir().with_file_name("description.yaml");
    std::fs::write(&file, description).unwrap();
    node.done(&["collection", op, name, "--file", file.to_str().unwrap()]);
}

#[test]
fn a_full_collection_accepts_only_updates_and_deletes() {
    let mut node = Node::start();
    for kind in ["raft", "mst", "eventual", "none"] {
        let key = |path: &str| format!("{kind}/{path}");
        let limits = "limits: {objects: 3, bytes: 2KiB}";
        describe(&node, "create", kind, &format!("partitions: 1\nreplication: {kind}\n{limits}\n"));
        for object in ["a", "b", "c"] {
            node.done(&["put", &key(object), "1"]);
        }
        let refused = node.refused(&["put", &key("d"), "1", "--timeout", "1s"]);
        assert!(refused.contains("QUOTA: limits.objects of the collection is 3"), "{refused}");
        node.done(&["put", &key("a"), "2"]);
        node.done(&["put", &key("a/entry"), "2"]);
        let large = "x".repeat(2048);
        let refused = node.refused(&["put", &key("b"), &large, "--timeout", "1s"]);
        assert!(refused.contains("QUOTA: limits.bytes of the collection is 2048"), "{refused}");
        node.done(&["delete", &key("a")]);
        node.done(&["put", &key("d"), "1"]);
    }
    node.terminate();
    node.restart();
    for kind in ["raft", "mst", "eventual", "none"] {
        let key = format!("{kind}/e");
        assert!(node.refused(&["put", &key, "1", "--timeout", "1s"]).contains("QUOTA"), "{kind}");
        describe(&node, "update", kind, "limits: {}\n");
        odgm_harness::until("the quota is gone", || node.run(&["put", &key, "1"]).status.success());
    }
}

#[test]
fn a_collection_limits_its_writes_per_second() {
    let node = Node::start();
    describe(&node, "create", "slow", "partitions: 1\nlimits: {writes_per_second: 2}\n");
    let started = Instant::now();
    for n in 0..6 {
        // The client retries rejected writes.
        node.done(&["put", "slow/a", &n.to_string()]);
    }
    assert!(started.elapsed() > Duration::from_secs(1), "{:?}", started.elapsed());
    // A large transaction uses up the write budget for the next few minutes. Deletes are not counted.
    let puts = (0..500).map(|n| serde_json::json!({"put": {"object": format!("o{n}"), "value": "1"}}));
    let txn = serde_json::json!({"then": puts.collect::<Vec<_>>()}).to_string();
    let output = node.run_with(&["txn", "slow", "--file", "-"], &txn);
    assert!(output.status.success(), "{output:?}");
    let refused = node.run(&["put", "slow/a", "6", "--timeout", "3s"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("limits.writes_per_second"), "{refused:?}");
    node.done(&["delete", "slow/a"]);
}

/// Sends 40 puts of empty values at once; returns how many were accepted.
async fn race(node: &Node, collection: &str, prefix: &str) -> usize {
    let session = session(node.endpoint()).await;
    zenoh_client::until(&session, &format!("odgm/{collection}/0/*?count=1"), |answers| {
        answers.codes() == ["END"]
    })
    .await;
    let put = async |n: usize| {
        let selector = format!("odgm/@cmd/{collection}/0/{prefix}{n:02}?op=put;rid={prefix}{n}");
        let is_final = |answers: &Answers| !answers.samples.is_empty() || answers.codes() == ["QUOTA"];
        while !is_final(&ask(&session, &selector, None).await) {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(DEADLINE, join_all((0..40).map(put))).await.unwrap();
    let list = format!("odgm/{collection}/0/{prefix}$*?end=1");
    zenoh_client::until(&session, &list, |answers| answers.codes() == ["END"]).await.samples.len()
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_writers_of_empty_values_stay_within_the_quota_across_a_leader_change() {
    let mut cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    let is_upgraded =
        |node: &Node| node.status().is_some_and(|status| status["cluster"]["formats"] == FORMATS);
    odgm_harness::until("all nodes know the formats", || cluster.iter().all(is_upgraded));
    // Each key is charged for its three characters plus the overhead.
    let bytes = 10 * (3 + KEY_OVERHEAD_BYTES);
    for (kind, limits) in [
        ("none", "objects: 10".to_owned()),
        ("mst", "objects: 10".to_owned()),
        ("raft", format!("bytes: {bytes}")),
    ] {
        describe(
            &cluster[0],
            "create",
            kind,
            &format!("partitions: 1\nreplication: {kind}\nlimits: {{{limits}}}\n"),
        );
        let has_all = |node: &Node| node.shard(kind).is_some();
        odgm_harness::until("the replicas run", || kind == "none" || cluster.iter().all(has_all));
        assert_eq!(race(&cluster[cluster.await_serving(kind)], kind, "a").await, 10, "{kind}");
    }
    let leader = cluster.await_serving("raft");
    cluster[leader].kill();
    assert_eq!(race(&cluster[cluster.await_serving("raft")], "raft", "b").await, 0);
}
