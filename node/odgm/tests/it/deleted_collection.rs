//! A deleted collection leaves nothing on disk or in the metrics.

use odgm_harness::{Node, until};

fn replicas(node: &Node) -> Vec<String> {
    let listed = std::fs::read_dir(node.data_dir().join("shards")).unwrap();
    let mut names: Vec<_> = listed.map(|dir| dir.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

fn await_replicas(node: &Node, expected: &[String]) {
    until(&format!("there are only {expected:?}"), || replicas(node) == expected);
}

#[test]
fn a_deleted_collection_is_removed_from_disk_immediately_or_at_the_next_start() {
    let mut node = Node::start();
    let before = replicas(&node);
    for kind in ["raft", "mst", "eventual", "none"] {
        node.done(&["collection", "create", kind, "--replication", kind, "--partitions", "2"]);
        node.done(&["put", &format!("{kind}/alice"), "hello"]);
    }
    assert_eq!(replicas(&node).len(), before.len() + 8);
    for kind in ["raft", "mst", "eventual", "none"] {
        node.done(&["collection", "delete", kind]);
    }
    await_replicas(&node, &before);
    // One directory left by a node that exited during the removal, and one that no cluster record ever
    // listed.
    node.kill();
    let shards = node.data_dir().join("shards");
    for name in ["5-6", "999-1000"] {
        std::fs::create_dir_all(shards.join(name).join("data")).unwrap();
    }
    node.restart();
    let mut known = before;
    known.push("999-1000".into());
    known.sort();
    await_replicas(&node, &known);
    node.done(&["collection", "create", "raft"]);
    assert_eq!(node.done(&["put", "raft/alice", "hello"]), "revision 1");
}

#[test]
fn a_configured_collection_that_was_deleted_stays_deleted_until_it_is_created_again() {
    let mut node = Node::start();
    node.done(&["put", "default/alice", "hello"]);
    node.done(&["collection", "delete", "default"]);
    assert!(node.is_ready(), "{}", node.fetch("/readyz?verbose"));
    node.kill();
    node.restart();
    until("it says why", || node.log().contains("collection default was deleted"));
    assert!(node.refused(&["get", "default/alice"]).contains("NO_COLLECTION"));
    node.done(&["collection", "create", "default"]);
    assert!(node.refused(&["get", "default/alice"]).contains("NOT_FOUND"));
    assert!(node.is_ready());
}

#[test]
fn the_metrics_of_a_deleted_collection_disappear_and_those_of_its_successor_start_at_zero() {
    let node = Node::start();
    let has_one_put = |name: &str| {
        let series = format!(r#"odgm_requests_total{{collection="{name}",plane="cmd",code="OK"}} 1"#);
        node.fetch("/metrics").lines().any(|line| line == series)
    };
    let create = || {
        node.done(&["collection", "create", "run", "--partitions", "1"]);
        node.done(&["put", "run/alice", "hello"]);
        until("both puts are counted", || has_one_put("run") && has_one_put("default"));
    };
    node.done(&["put", "default/alice", "hello"]);
    create();
    for header in ["# HELP odgm_requests_total ", "# TYPE odgm_command_seconds histogram"] {
        assert_eq!(node.fetch("/metrics").matches(header).count(), 1, "{header}");
    }
    node.done(&["collection", "delete", "run"]);
    until("its series are gone", || {
        let metrics = node.fetch("/metrics");
        metrics.contains(r#"collection="default""#) && !metrics.contains(r#"collection="run""#)
    });
    create();
}
