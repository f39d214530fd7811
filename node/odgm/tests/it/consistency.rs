//! `odgm cluster check` and the background check, on replicas whose files were changed while their node was stopped.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use odgm_harness::load::{Load, LoadOptions};
use odgm_harness::{Cluster, Node, Setup, collection, stdout, until};
use odgm_node_daemon::config::{NodeConfig, Size};
use odgm_storage::composite::CompositeStorage;
use odgm_storage::data::{DataView, Direction, Durability, Keyspace, WriteBatch};
use odgm_storage::disk::RealDisk;
use odgm_storage::log::GroupId;
use serde_json::Value;

/// A small log opens quickly.
const SMALL_LOG: &str = "storage.log.segment_bytes=1MiB";

/// Starts three nodes with one partition, in which `a` has the value `right` on every replica.
fn cluster(settings: &[&str]) -> Cluster {
    let settings = settings.iter().chain([&SMALL_LOG]).map(|setting| (*setting).to_owned()).collect();
    let cluster = Cluster::start(&Setup { partitions: 1, settings, ..Setup::default() });
    cluster[0].done(&["put", "default/a", "right"]);
    until("all have it", || {
        cluster.iter().all(|node| node.shard("default").is_some_and(|shard| shard["revision"] == 1))
    });
    cluster
}

/// Stops a node, writes to the data of one of its replicas, and starts it again.
fn write_offline(node: &mut Node, collection: &str, write: impl FnOnce(&dyn DataView, &mut WriteBatch)) {
    let shard = node.shard(collection).unwrap();
    let (group, replica) = (GroupId(shard["group"].as_u64().unwrap()), shard["replica"].as_u64().unwrap());
    assert_eq!(node.terminate(), Some(0));
    let mut config = NodeConfig::default();
    config.storage.log.segment_bytes = Size::mib(1);
    let (options, clock) = (config.storage_options(), Arc::new(|| Duration::ZERO));
    let storage = CompositeStorage::open(Arc::new(RealDisk), node.data_dir(), options, clock).unwrap();
    let data = storage.shard(group, replica).unwrap().data().clone();
    let mut batch = WriteBatch::default();
    write(&*data.view(), &mut batch);
    assert!(!batch.operations.is_empty());
    data.write(batch, Durability::Now).unwrap();
    drop(data);
    storage.close().unwrap();
    drop(storage);
    node.launch();
}

/// Replaces a string in the rows of a replica.
fn tamper(node: &mut Node, collection: &str, keyspace: Keyspace, (from, to): (&str, &str)) {
    write_offline(node, collection, |view, batch| {
        for row in view.scan(keyspace, Bound::Unbounded, Bound::Unbounded, Direction::Forward) {
            let (key, value) = row.unwrap();
            if let Some(at) = value.windows(from.len()).position(|bytes| bytes == from.as_bytes()) {
                batch.put(keyspace, key, [&value[..at], to.as_bytes(), &value[at + from.len()..]].concat());
            }
        }
    });
}

fn tamper_value(node: &mut Node, value: &str) {
    tamper(node, "default", Keyspace::Data, ("right", value));
}

/// Runs `cluster check` and returns the exit code and the JSON output.
fn check(node: &Node) -> (Option<i32>, Value) {
    let output = node.run(&["-o", "json", "cluster", "check"]);
    (output.status.code(), serde_json::from_str(&stdout(&output)).unwrap_or_else(|_| panic!("{output:?}")))
}

/// Returns the nodes whose replica of a shard has this result.
fn nodes<'a>(report: &'a Value, shard: &str, result: &str) -> Vec<&'a str> {
    let shard = report["shards"].as_array().unwrap().iter().find(|named| named["shard"] == shard).unwrap();
    let replicas = shard["replicas"].as_array().unwrap().iter().filter(|replica| replica["result"] == result);
    replicas.map(|replica| replica["node"].as_str().unwrap()).collect()
}

fn await_rebuilds(node: &mut Node, count: usize) {
    until("the replica is rebuilt", || node.log().matches("rebuilt the replica").count() >= count);
    node.await_ready();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn equal_replicas_pass_the_check_while_hibernating_and_under_load() {
    let cluster = cluster(&[]);
    for kind in ["mst", "none"] {
        cluster[0].done(&["collection", "create", kind, "--replication", kind, "--partitions", "1"]);
        cluster[0].done(&["put", &format!("{kind}/a"), "1"]);
    }
    let last_entry = || cluster[0].shard("default").unwrap()["log"]["last"].clone();
    until("a check of the idle shard writes nothing and wakes no replica", || {
        let hibernates = || cluster.iter().all(|node| node.shard("default").unwrap()["hibernates"] == true);
        until("the shard hibernates", hibernates);
        let before = last_entry();
        let text = cluster[1].done(&["cluster", "check"]);
        text.ends_with("4 of 4 shards consistent") && hibernates() && last_entry() == before
    });
    assert!(cluster[1].refused(&["cluster", "check", "absent"]).contains("NO_COLLECTION"));

    let options = LoadOptions {
        login: Default::default(),
        collection: collection("default"),
        partitions: 1,
        clients: 4,
        seed: 1,
        pause: Duration::ZERO,
    };
    let load = Load::start(cluster.endpoints(), cluster.dir(), options).unwrap();
    for _ in 0..4 {
        load.await_changes(20).await;
        let report = cluster[2].json(&["cluster", "check", "default"]);
        assert_eq!(nodes(&report, "default/0", "equal").len(), 3, "{report}");
    }
}

#[test]
fn a_diverged_leader_is_reported_and_rebuilt_including_on_the_system_shard() {
    let mut cluster = cluster(&[]);
    tamper_value(&mut cluster[1], "wrong");
    cluster[1].await_ready();
    cluster[0].done(&["shard", "transfer", "default/0", "--to", "odgm-1"]);
    assert_eq!(cluster[0].done(&["get", "default/a"]), "wrong");
    let output = cluster[0].run(&["cluster", "check"]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(stdout(&output).contains("default/0: the replica on odgm-1 differs"), "{output:?}");
    assert_eq!(cluster[1].done(&["get", "default/a"]), "right");
    await_rebuilds(&mut cluster[1], 1);
    cluster[0].done(&["shard", "transfer", "default/0", "--to", "odgm-1"]);
    assert_eq!(cluster[0].done(&["get", "default/a"]), "right");

    tamper(&mut cluster[1], "@system", Keyspace::History, ("odgm-0", "ODGM-0"));
    cluster[1].await_ready();
    // The system shard has no transfer command, so restart the others until this node is the leader.
    loop {
        let leader = cluster.await_serving("@system");
        if leader == 1 {
            break;
        }
        cluster[leader].terminate();
        cluster[leader].restart();
    }
    let (code, report) = check(&cluster[2]);
    assert_eq!((code, nodes(&report, "@system/0", "differs")), (Some(1), vec!["odgm-1"]), "{report}");
    await_rebuilds(&mut cluster[1], 2);
    let (code, report) = check(&cluster[1]);
    assert_eq!((code, &report["result"]), (Some(0), &"consistent".into()), "{report}");
}

#[test]
fn without_a_majority_of_equal_replicas_nothing_is_rebuilt() {
    let mut cluster = cluster(&[]);
    for (node, value) in [(1, "wrong"), (2, "other")] {
        tamper_value(&mut cluster[node], value);
        cluster[node].await_ready();
    }
    let mut digests = Vec::new();
    for _ in 0..2 {
        let (code, report) = check(&cluster[1]);
        assert_eq!((code, nodes(&report, "default/0", "undecided").len()), (Some(1), 3), "{report}");
        assert_eq!(report["result"], "no_majority");
        digests.push(report["shards"][1]["replicas"].clone());
    }
    assert_eq!(digests[0], digests[1]);
    assert!(cluster.iter().all(|node| node.is_ready() && !node.log().contains("quarantined")));
}

#[test]
fn the_background_check_detects_a_diverged_follower() {
    let mut cluster = cluster(&["cluster.check_interval=500ms"]);
    tamper_value(&mut cluster[2], "wrong");
    await_rebuilds(&mut cluster[2], 1);
    let found = cluster[2].status().unwrap()["consistency"]["inconsistencies"].clone();
    assert_eq!(nodes(&serde_json::json!({"shards": found}), "default/0", "equal"), ["odgm-0", "odgm-1"]);
    assert!(cluster[2].fetch("/metrics").contains("odgm_replica_rebuilds_total 1"));
    assert_eq!(check(&cluster[0]).0, Some(0));
    assert!(cluster[..2].iter().all(|node| !node.log().contains("rebuilding")));
}

#[test]
fn a_quarantined_replica_serves_no_clients_and_keeps_its_shard_available_until_it_is_rebuilt() {
    let mut cluster = cluster(&[]);
    cluster[0].kill();
    let (code, report) = check(&cluster[1]);
    assert_eq!((code, nodes(&report, "default/0", "not_compared")), (Some(3), vec!["odgm-0"]), "{report}");

    // Simulate a replica that was quarantined before its restart.
    write_offline(&mut cluster[2], "default", |view, batch| {
        batch.put(Keyspace::Meta, &b"quarantined"[..], Vec::new());
        for row in view.scan(Keyspace::Data, Bound::Unbounded, Bound::Unbounded, Direction::Forward) {
            batch.operations.push((Keyspace::Data, row.unwrap().0, None));
        }
    });
    until("the rebuild waits", || cluster[2].log().contains("no majority without this replica"));
    assert!(cluster[2].fetch("/readyz?verbose").contains("quarantined"));
    assert_eq!(cluster[2].done(&["put", "default/b", "1"]), "revision 2");
    for consistency in ["linearizable", "local"] {
        assert_eq!(cluster[2].done(&["get", "default/a", "--cons", consistency]), "right");
    }
    let (code, report) = check(&cluster[2]);
    assert_eq!((code, nodes(&report, "default/0", "quarantined")), (Some(1), vec!["odgm-2"]), "{report}");

    cluster[0].restart();
    await_rebuilds(&mut cluster[2], 1);
    assert_eq!(check(&cluster[2]).0, Some(0));
}
