//! What a collection takes in all.

use std::time::{Duration, Instant};

use odgm_harness::Node;

fn describe(node: &Node, op: &str, name: &str, description: &str) {
    let file = node.data_dir().with_file_name("description.yaml");
    std::fs::write(&file, description).unwrap();
    node.done(&["collection", op, name, "--file", file.to_str().unwrap()]);
}

#[test]
fn a_full_collection_takes_changes_and_deletes_and_no_more() {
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
fn a_collection_takes_so_many_writes_in_a_second() {
    let node = Node::start();
    describe(&node, "create", "slow", "partitions: 1\nlimits: {writes_per_second: 2}\n");
    let started = Instant::now();
    for n in 0..6 {
        // The client repeats what was refused.
        node.done(&["put", "slow/a", &n.to_string()]);
    }
    assert!(started.elapsed() > Duration::from_secs(1), "{:?}", started.elapsed());
    // A large transaction uses up the writes of the next minutes. Deletes are free.
    let puts = (0..500).map(|n| serde_json::json!({"put": {"object": format!("o{n}"), "value": "1"}}));
    let txn = serde_json::json!({"then": puts.collect::<Vec<_>>()}).to_string();
    let output = node.run_with(&["txn", "slow", "--file", "-"], &txn);
    assert!(output.status.success(), "{output:?}");
    let refused = node.run(&["put", "slow/a", "6", "--timeout", "3s"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("limits.writes_per_second"), "{refused:?}");
    node.done(&["delete", "slow/a"]);
}
