//! Nodes on the other backends: what survives a restart, and what is lost by design.

use std::path::Path;

use odgm_harness::Node;
use odgm_node_daemon::config::NodeConfig;

fn node_id(node: &Node) -> String {
    let listed = node.json(&["node", "list"]);
    listed[0]["id"].to_string()
}

#[test]
fn each_example_configuration_starts_a_node_that_serves() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/config");
    let mut files: Vec<_> = std::fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()).collect();
    files.sort();
    assert_eq!(files.len(), 2, "{files:?}");
    for file in files {
        let node = Node::start_with(Some(&file), &[]);
        assert_eq!(node.done(&["put", "default/alice", "hello"]), "revision 1", "{}", file.display());
        assert_eq!(node.done(&["get", "default/alice"]), "hello", "{}", file.display());
        let loaded = NodeConfig::load(Some(&file), [], &[]).unwrap();
        assert!(loaded.warnings.is_empty(), "{}: {:?}", file.display(), loaded.warnings);
    }
}

#[test]
fn in_memory_data_is_restored_from_the_stored_snapshot_and_the_log() {
    let mut node = Node::start_with(None, &["storage.data.backend=memory"]);
    let id = node_id(&node);
    node.done(&["put", "default/alice", "before the snapshot"]);
    for partition in 0..4 {
        node.done(&["shard", "snapshot", &format!("default/{partition}")]);
    }
    node.done(&["put", "default/alice", "after it"]);
    node.done(&["increment", "default/visits", "--by", "3"]);
    node.kill();
    node.restart();
    assert_eq!(node_id(&node), id);
    assert_eq!(node.done(&["get", "default/alice"]), "after it");
    assert_eq!(node.done(&["increment", "default/visits", "--by", "4"]), "7");
    assert_eq!(node.terminate(), Some(0));
    node.restart();
    assert_eq!(node.done(&["get", "default/visits"]), "7");
}

#[test]
fn in_memory_snapshots_are_recreated_on_demand() {
    let mut node = Node::start_with(None, &["storage.snapshot.backend=memory_snapshot"]);
    node.done(&["put", "default/alice", "hello"]);
    for partition in 0..4 {
        node.done(&["shard", "snapshot", &format!("default/{partition}")]);
    }
    node.kill();
    node.restart();
    assert_eq!(node.done(&["get", "default/alice"]), "hello");
    node.done(&["shard", "snapshot", "default/3"]);
}

#[test]
fn a_node_on_memory_log_starts_as_a_new_node_each_time() {
    let mut node = Node::start_with(None, &["storage.log.backend=memory_log"]);
    let id = node_id(&node);
    node.done(&["put", "default/alice", "hello"]);
    assert_eq!(node.done(&["get", "default/alice"]), "hello");
    assert_eq!(node.terminate(), Some(0));
    node.restart();
    assert_ne!(node_id(&node), id);
    node.refused(&["get", "default/alice"]);
    node.done(&["put", "default/alice", "again"]);
    assert_eq!(node.done(&["get", "default/alice"]), "again");
}

#[test]
fn in_memory_data_with_a_log_on_disk_requires_snapshots_on_disk() {
    let settings = |set: &[&str]| set.iter().map(|text| text.parse().unwrap()).collect::<Vec<_>>();
    let memory = ["storage.data.backend=memory", "storage.snapshot.backend=memory_snapshot"];
    let refused = NodeConfig::load(None, [], &settings(&memory)).map(|_| ()).unwrap_err().to_string();
    assert!(refused.starts_with("storage.snapshot.backend = "), "{refused}");
    assert!(refused.contains("must be compressed_file"), "{refused}");
    let all = [&memory[..], &["storage.log.backend=memory_log"]].concat();
    assert!(NodeConfig::load(None, [], &settings(&all)).is_ok());
}

#[test]
fn a_replica_that_starts_empty_numbers_revisions_in_a_new_incarnation() {
    let mut node = Node::start_with(None, &["storage.data.backend=memory"]);
    node.done(&["collection", "create", "cache", "--replication", "mst", "--partitions", "1"]);
    let incarnations = [(); 2].map(|()| {
        node.done(&["put", "cache/alice", "hello"]);
        let found = node.json(&["get", "cache/alice"]);
        node.kill();
        node.restart();
        node.refused(&["get", "cache/alice"]);
        (found["revision"].clone(), found["incarnation"].to_string())
    });
    assert_eq!(incarnations[0].0, incarnations[1].0);
    assert_ne!(incarnations[0].1, incarnations[1].1);
}
