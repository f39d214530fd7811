//! What a node writes to its disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use odgm_harness::{Node, until};

/// A task that writes at any shorter interval fails the test.
const QUIET: Duration = Duration::from_secs(31);

/// Returns the size and the time of the last change of everything below a directory.
fn files(dir: &Path) -> BTreeMap<PathBuf, (u64, SystemTime)> {
    let mut found = BTreeMap::new();
    for entry in dir.read_dir().into_iter().flatten().flatten() {
        found.extend(entry.metadata().map(|about| (entry.path(), (about.len(), about.modified().unwrap()))));
        found.extend(files(&entry.path()));
    }
    found
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test is that nothing happens for a while")]
fn a_node_that_writes_only_to_memory_is_small_and_changes_no_file() {
    let collections = "collections=[{name: default}, {name: drift, replication: eventual, partitions: 1}, \
        {name: poses, replication: mst, partitions: 1, storage: memory}]";
    let node = Node::start_with(None, &[collections]);
    for key in ["default/battery", "drift/battery"] {
        node.done(&["put", key, "87"]);
        node.done(&["delete", key]);
    }
    let mut known = files(node.data_dir());
    let mut changed = Instant::now();
    until("no file changes any more", || {
        node.done(&["put", "poses/robot", "here"]);
        std::thread::sleep(Duration::from_secs(1));
        if std::mem::replace(&mut known, files(node.data_dir())) != known {
            changed = Instant::now();
        }
        changed.elapsed() > QUIET
    });
    assert!(files(node.data_dir()).values().map(|(bytes, _)| bytes).sum::<u64>() <= 32 << 20);
}

#[test]
fn the_log_alone_holds_recent_writes_across_a_kill() {
    let mut node = Node::start_with(None, &["collections=[{name: default, partitions: 1}]"]);
    node.done(&["increment", "default/visits"]);
    node.done(&["shard", "snapshot", "default/0"]);
    for visits in 2..5 {
        assert_eq!(node.done(&["increment", "default/visits"]), visits.to_string());
        node.done(&["put", "default/note", "only in the log"]);
        node.kill();
        let holds = |path: &PathBuf| {
            String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).contains("only in the log")
        };
        assert!(files(&node.data_dir().join("log")).keys().any(holds));
        assert_eq!(files(&node.data_dir().join("shards")).into_keys().find(holds), None);
        node.restart();
        assert_eq!(node.done(&["get", "default/note"]), "only in the log");
    }
}
