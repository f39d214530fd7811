//! Replicas with flipped bits in their files, which their nodes rebuild without an operator.

use std::path::{Path, PathBuf};

use odgm_harness::{Cluster, Node, Setup, odgm, until};

/// Starts three nodes whose collection `c` holds the key `a`, and returns its value.
fn cluster(kind: &str) -> (Cluster, String) {
    let cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    let value: String = (0..100).map(|_| uuid::Uuid::new_v4().to_string()).collect();
    cluster[0].done(&["collection", "create", "c", "--replication", kind, "--partitions", "1"]);
    cluster[0].done(&["put", "c/a", &value]);
    until("all have it", || {
        cluster.iter().all(|node| node.shard("c").is_some_and(|shard| shard["revision"] == 1))
    });
    (cluster, value)
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = dir.read_dir().unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

fn directory(node: &Node, collection: &str) -> PathBuf {
    let shard = node.shard(collection).unwrap();
    node.data_dir().join(format!("shards/{}-{}", shard["group"], shard["replica"]))
}

/// Stops the serving node, and flips a bit in the value of `a`.
fn flip(node: &mut Node) {
    node.done(&["shard", "compact", "c/0"]);
    let data = directory(node, "c").join("data");
    assert_eq!(node.terminate(), Some(0));
    let tables =
        files(&data).into_iter().filter(|path| path.parent().unwrap().ends_with("keyspaces/1/tables"));
    let table = tables.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    let mut bytes = std::fs::read(&table).unwrap();
    bytes[1_000] ^= 1;
    std::fs::write(table, bytes).unwrap();
}

fn transfer(cluster: &Cluster, to: usize) {
    until("the node serves", || {
        cluster[0].run(&["shard", "transfer", "c/0", "--to", &format!("odgm-{to}")]).status.success()
    });
}

fn await_rebuilds(node: &mut Node, count: usize) {
    until("the replica is rebuilt", || node.log().matches("rebuilt the replica").count() == count);
    node.await_ready();
}

#[test]
fn a_damaged_majority_is_refilled_from_the_last_healthy_replica() {
    let (mut cluster, value) = cluster("raft");
    for node in [1, 2] {
        transfer(&cluster, node);
        flip(&mut cluster[node]);
        cluster[node].restart();
    }
    // The check reads the damaged blocks, and finds no majority that agrees.
    cluster[0].run(&["cluster", "check", "c"]);
    cluster[1..].iter_mut().for_each(|node| await_rebuilds(node, 1));
    cluster[0].kill();
    assert_eq!(cluster[1].done(&["get", "c/a"]), value);
    assert_eq!(cluster[2].done(&["put", "c/b", "1"]), "revision 2");
    assert!(cluster[1].fetch("/readyz?majority&verbose").contains("[+] majority ok"));
}

#[test]
fn a_marked_replica_and_unreadable_cluster_records_are_rebuilt_at_startup() {
    let (mut cluster, value) = cluster("raft");
    let records = directory(&cluster[1], "@system").join("data");
    transfer(&cluster, 1);
    flip(&mut cluster[1]);
    let repaired = odgm(&["doctor", "--data", cluster[1].data_dir().to_str().unwrap(), "--repair"]);
    assert!(odgm_harness::stdout(&repaired).contains("marked replica"), "{repaired:?}");
    files(&records).iter().for_each(|file| std::fs::write(file, "damaged").unwrap());
    cluster[1].launch();
    await_rebuilds(&mut cluster[1], 2);
    transfer(&cluster, 1);
    assert_eq!(cluster[1].done(&["get", "c/a"]), value);
    assert!(cluster[1].done(&["cluster", "check"]).ends_with("3 of 3 shards consistent"));
}

#[test]
fn a_damaged_mst_replica_is_set_aside_and_copied_from_another() {
    let (mut cluster, value) = cluster("mst");
    let serving = cluster.await_serving("c");
    let node = &mut cluster[serving];
    flip(node);
    node.launch();
    until("a read meets the damage", || {
        node.run(&["get", "c/a"]);
        node.log().contains("rebuilding a damaged replica")
    });
    await_rebuilds(node, 1);
    until("it serves again", || node.served("c") == 1);
    assert_eq!(node.done(&["get", "c/a"]), value);
    assert!(!files(&node.data_dir().join("damaged")).is_empty());
}

#[test]
fn a_damaged_mst_replica_passes_on_the_writes_that_only_it_has() {
    let (mut cluster, value) = cluster("mst");
    let serving = cluster.await_serving("c");
    let others = [1, 2].map(|step| (serving + step) % 3);
    // This value fills the block of `a`.
    cluster[serving].done(&["put", "c/a/b", &value]);
    flip(&mut cluster[serving]);
    others.into_iter().for_each(|node| cluster[node].kill());
    cluster[serving].launch();
    until("it takes a write", || cluster[serving].run(&["put", "c/z", "alone"]).status.success());
    assert!(!cluster[serving].run(&["get", "c/a"]).status.success());
    others.into_iter().for_each(|node| cluster[node].launch());
    await_rebuilds(&mut cluster[serving], 1);
    assert_eq!(["c/a", "c/z"].map(|key| cluster[serving].done(&["get", key])), [&value, "alone"]);
}

#[test]
fn missing_files_are_not_mistaken_for_empty_ones() {
    let (mut cluster, value) = cluster("raft");
    transfer(&cluster, 1);
    let replica = directory(&cluster[1], "c");
    cluster[1].done(&["shard", "compact", "c/0"]);
    assert_eq!(cluster[1].terminate(), Some(0));
    files(&replica.join("data"))
        .iter()
        .filter(|file| file.ends_with("keyspaces/1/current"))
        .for_each(|file| std::fs::remove_file(file).unwrap());
    cluster[1].launch();
    await_rebuilds(&mut cluster[1], 1);
    transfer(&cluster, 1);
    assert_eq!(cluster[1].done(&["get", "c/a"]), value);

    assert_eq!(cluster[1].terminate(), Some(0));
    std::fs::remove_dir_all(cluster[1].data_dir().join("log")).unwrap();
    cluster[1].launch();
    until("the node refuses to start", || cluster[1].log().contains("are missing: put them back"));
}
