//! Collections with `storage: memory`, beside others on disk.

use odgm_harness::{Cluster, Node, Plane, Setup, Wires, until};
use odgm_transport::tcp_proxy::TcpProxy;

const KINDS: [&str; 4] = ["raft", "mst", "eventual", "none"];

fn create(node: &Node, kind: &str) {
    node.done(&[
        "collection",
        "create",
        kind,
        "--replication",
        kind,
        "--storage",
        "memory",
        "--partitions",
        "1",
    ]);
    node.done(&["put", &format!("{kind}/robot"), "here"]);
}

#[test]
fn a_restart_of_the_only_node_keeps_the_objects_of_raft_alone() {
    let mut node = Node::start_with(None, &["storage.snapshot.backend=memory_snapshot"]);
    KINDS.iter().for_each(|kind| create(&node, kind));
    node.done(&["shard", "snapshot", "raft/0"]);
    node.done(&["put", "raft/later", "there"]);
    node.kill();
    let replicas = node.data_dir().join("shards").read_dir().unwrap().flatten();
    assert_eq!(replicas.filter(|replica| !replica.path().join("data").exists()).count(), KINDS.len());
    let report = node.json(&["doctor", "--data", node.data_dir().to_str().unwrap()]);
    assert_eq!(report["findings"], serde_json::json!([]));
    node.done(&[
        "backup",
        node.dir().join("backup").to_str().unwrap(),
        "--data",
        node.data_dir().to_str().unwrap(),
    ]);

    node.restart();
    assert_eq!([node.done(&["get", "raft/robot"]), node.done(&["get", "raft/later"])], ["here", "there"]);
    for kind in &KINDS[1..] {
        assert!(node.refused(&["get", &format!("{kind}/robot")]).contains("NOT_FOUND"), "{kind}");
    }
}

#[test]
fn a_rolling_restart_keeps_the_objects_of_replicated_kinds() {
    let mut cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    KINDS[..3].iter().for_each(|kind| create(&cluster[0], kind));
    for node in 0..3 {
        assert_eq!(cluster[node].terminate(), Some(0));
        cluster[node].restart();
        for kind in &KINDS[..3] {
            assert_eq!(cluster[node].done(&["get", &format!("{kind}/robot")]), "here");
        }
    }
}

const REFILLING: &str = "from replicas that started empty";

fn is_refilling(node: &Node) -> bool {
    odgm_harness::stdout(&node.run(&["cluster", "status"])).contains(REFILLING)
}

fn items(node: &Node) -> Option<u64> {
    node.shard("default").and_then(|shard| shard["digest"]["items"].as_u64())
}

/// Returns a cluster in which one replica slowly copies 64 objects, with its node and that of the source.
async fn slow_copy_to_a_replica_that_started_without_a_source() -> (Cluster, Vec<TcpProxy>, [usize; 2]) {
    let mut cluster = prepare_two_replicas();
    let (links, [empty, full]) = restart_while_the_source_is_frozen(&mut cluster).await;
    cluster[full].thaw();
    until("the copy begins", || items(&cluster[empty]) > Some(0));
    (cluster, links, [empty, full])
}

fn prepare_two_replicas() -> Cluster {
    let collection = "{name: default, partitions: 1, replicas: 2, replication: mst, storage: memory}";
    Cluster::prepare(&Setup { settings: vec![format!("collections=[{collection}]")], ..Setup::default() })
}

/// Returns the slow links between the nodes, and the nodes of the empty and of the frozen replica.
async fn restart_while_the_source_is_frozen(cluster: &mut Cluster) -> (Vec<TcpProxy>, [usize; 2]) {
    let links = Vec::from_iter(cluster.iter().map(|node| TcpProxy::to(node.cluster.endpoint())));
    for node in 0..3 {
        let [one, other] = [1, 2].map(|step| links[(node + step) % 3].endpoint());
        cluster[node].set(&format!("cluster.peers=[{one}, {other}]"));
    }
    cluster.restart();
    let empty = cluster.await_serving("default");
    let full = (0..3).find(|node| *node != empty && cluster[*node].shard("default").is_some()).unwrap();
    let things = cluster.client(empty).await.collection("default").unwrap();
    for number in 0..64 {
        let noise = Vec::from_iter((0..4096).flat_map(|_| uuid::Uuid::new_v4().into_bytes()));
        things.put(&format!("o{number}"), noise).await.unwrap();
    }
    assert_eq!(cluster[empty].terminate(), Some(0));
    cluster[full].freeze();
    cluster[empty].restart();
    assert!(cluster[empty].log().contains("this in-memory replica may lack objects"));
    until("the status names the replica", || is_refilling(&cluster[empty]));

    links.iter().flat_map(|link| [link.there(), link.back()]).for_each(|way| way.limit(1 << 20));
    (links, [empty, full])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_node_completes_a_slow_copy_to_a_replica_that_started_without_it() {
    let (mut cluster, _links, [empty, full]) = slow_copy_to_a_replica_that_started_without_a_source().await;
    assert_eq!(cluster[full].terminate(), Some(0));
    assert_eq!(cluster[empty].done(&["list", "default", "--count"]), "64");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_lacks_objects_leaves_the_partition_to_one_that_has_them() {
    let (cluster, links, [empty, full]) = slow_copy_to_a_replica_that_started_without_a_source().await;
    let served = || [empty, full].map(|node| cluster[node].served("default"));
    until("the full replica serves", || served() == [0, 1]);
    assert!(items(&cluster[empty]) < Some(64));
    assert_eq!(cluster[empty].done(&["list", "default", "--count"]), "64");

    links.iter().flat_map(|link| [link.there(), link.back()]).for_each(|way| way.restore());
    until("the first replica serves again", || served() == [1, 0]);
    assert_eq!((items(&cluster[empty]), is_refilling(&cluster[empty])), (Some(64), false));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drained_replica_serves_until_a_replica_that_started_empty_has_its_objects() {
    let (cluster, links, [empty, full]) = slow_copy_to_a_replica_that_started_without_a_source().await;
    until("the full replica serves", || [empty, full].map(|node| cluster[node].served("default")) == [0, 1]);
    let client = cluster.client(full).await;
    let name = format!("nodes/odgm-{full}");
    let draining = tokio::spawn(async move { client.admin(&name, Some("drain"), &[], None).await });
    until("another replica serves", || cluster[full].served("default") == 0);
    until("the partition is served", || {
        let serving = cluster.iter().find(|node| node.served("default") == 1);
        serving.inspect(|node| assert_eq!(items(node), Some(64))).is_some()
    });
    drop((draining, links));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_started_empty_goes_on_yielding_to_a_full_one_that_is_drained() {
    let mut cluster = prepare_two_replicas();
    let wires = Wires::between(&mut cluster, &[Plane::Clients]);
    let (links, [empty, full]) = restart_while_the_source_is_frozen(&mut cluster).await;
    let client = cluster.client(empty).await;
    // The empty replica holds the partition too, until the full one reaches its clients.
    wires.cut_off(&[full]);
    cluster[full].thaw();
    until("the full replica serves", || [empty, full].map(|node| cluster[node].served("default")) == [0, 1]);
    let name = format!("nodes/odgm-{full}");
    let draining = tokio::spawn(async move { client.admin(&name, Some("drain"), &[], None).await });
    until("the third node gets a replica", || cluster[3 - empty - full].shard("default").is_some());
    wires.restore();
    until("another replica serves", || {
        let serving =
            cluster.iter().enumerate().find(|(at, node)| *at != full && node.served("default") == 1);
        serving.inspect(|(_, node)| assert_eq!(items(node), Some(64))).is_some()
    });
    drop((draining, links));
}

#[test]
fn the_drain_of_an_absent_node_warns_of_the_objects_that_only_it_may_have() {
    let mut cluster = prepare_two_replicas();
    cluster.restart();
    let warns = |node: &Node| {
        let output = node.run(&["node", "drain", "odgm-2", "--timeout", "2s"]);
        odgm_harness::stderr(&output).contains("odgm-2 is absent, so any objects of default")
    };
    assert!(!warns(&cluster[0]));
    cluster[2].kill();
    until("the drain warns", || warns(&cluster[0]));
}

#[test]
fn copies_from_a_replica_that_started_empty_warn_and_keep_the_last_full_backup() {
    const WARNING: &str = "may lack objects of default, because the partitions [0] were read from replicas";
    let collection = "{name: default, partitions: 1, replicas: 2, replication: mst, storage: memory}";
    let mut cluster =
        Cluster::start(&Setup { settings: vec![format!("collections=[{collection}]")], ..Setup::default() });
    let empty = cluster.await_serving("default");
    let full = (0..3).find(|node| *node != empty && cluster[*node].shard("default").is_some()).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let backups = dir.path().to_str().unwrap();
    let copy = |node: &Node| {
        node.done(&["put", "default/robot", "here"]);
        [&["backup", backups, "--keep", "1"][..], &["export", "default"]].map(|command| {
            let output = node.run(command);
            assert!(output.status.success(), "{output:?}");
            odgm_harness::stderr(&output).contains(WARNING)
        })
    };
    assert_eq!(copy(&cluster[empty]), [false; 2]);

    assert_eq!(cluster[empty].terminate(), Some(0));
    cluster[full].freeze();
    cluster[empty].restart();
    until("the status names the replica", || is_refilling(&cluster[empty]));
    for _ in 0..2 {
        assert_eq!(copy(&cluster[empty]), [true; 2]);
        assert_eq!(dir.path().read_dir().unwrap().count(), 2);
    }
    cluster[full].thaw();
    until("the replica is full", || !is_refilling(&cluster[empty]));
    assert_eq!(copy(&cluster[empty]), [false; 2]);
    assert_eq!(dir.path().read_dir().unwrap().count(), 1);
}

#[test]
fn keep_protects_the_backups_from_before_the_last_and_the_largest_loss() {
    for kind in ["mst", "none"] {
        let collections =
            format!("collections=[{{name: default, partitions: 2, replication: {kind}, storage: memory}}]");
        let mut node = Node::start_with(None, &[&collections]);
        let dir = tempfile::tempdir().unwrap();
        let [a, b, c] = ["default/a", "default/b", "default/c"].map(|key| ["put", key, "1"]);
        assert_eq!(back_up_after(&node, &dir, &[&a, &b, &c]), 1);
        assert_eq!(back_up_after(&node, &dir, &[&["delete", "default/c"]]), 1, "a delete is no loss");
        for files in [2, 3, 3] {
            node.kill();
            node.restart();
            assert_eq!(back_up_after(&node, &dir, &[&c]), files, "{kind}");
        }
        let restore = odgm_harness::stderr(&node.run(&["restore", dir.path().to_str().unwrap()]));
        assert!(restore.contains("the older backup"), "{restore}");
        assert_eq!(back_up_after(&node, &dir, &[&a, &b]), 2, "{kind}");
    }
}

#[test]
fn a_rolling_restart_is_no_loss_for_a_backup_but_a_restart_of_all_nodes_is() {
    let collection = "{name: default, partitions: 3, replication: mst, storage: memory}";
    let mut cluster =
        Cluster::start(&Setup { settings: vec![format!("collections=[{collection}]")], ..Setup::default() });
    let dir = tempfile::tempdir().unwrap();
    let keys = ["default/a", "default/b", "default/c", "default/d"];
    keys.iter().for_each(|key| drop(cluster[0].done(&["put", key, "1"])));
    assert_eq!(back_up_after(&cluster[0], &dir, &[]), 1);
    for node in 0..3 {
        assert_eq!(cluster[node].terminate(), Some(0));
        cluster[node].restart();
        until("the replicas are full", || !cluster.iter().any(is_refilling));
        assert_eq!(back_up_after(&cluster[node], &dir, &[&["delete", keys[node]]]), 1);
    }
    cluster.iter_mut().for_each(Node::kill);
    cluster.restart();
    until("the replicas are full", || !cluster.iter().any(is_refilling));
    assert_eq!(back_up_after(&cluster[0], &dir, &[&["put", keys[0], "2"], &["put", keys[1], "2"]]), 2);
}

/// Runs the commands and a backup with `--keep 1`. Returns the number of backups.
fn back_up_after(node: &Node, dir: &tempfile::TempDir, commands: &[&[&str]]) -> usize {
    commands.iter().for_each(|command| drop(node.done(command)));
    node.done(&["backup", dir.path().to_str().unwrap(), "--keep", "1"]);
    dir.path().read_dir().unwrap().count()
}

#[test]
fn replicas_that_have_all_restarted_are_complete_once_they_have_met() {
    let mut cluster = Cluster::start(&Setup { partitions: 1, ..Setup::default() });
    create(&cluster[0], "mst");
    cluster.iter_mut().for_each(Node::kill);
    cluster.iter_mut().take(2).for_each(Node::launch);
    cluster.iter_mut().take(2).for_each(Node::await_ready);
    cluster[0].done(&["put", "mst/later", "there"]);
    until("the status names the replicas", || is_refilling(&cluster[0]));
    cluster[2].restart();
    until("no replica is refilling", || !is_refilling(&cluster[0]));
    assert_eq!(cluster[2].done(&["get", "mst/later"]), "there");
}

#[test]
fn a_full_collection_refuses_more_and_the_node_continues() {
    let node = Node::start_with(None, &["storage.data.max_bytes=1MiB"]);
    create(&node, "raft");
    let value = "x".repeat(100_000);
    (0..20).for_each(|number| drop(node.done(&["put", &format!("raft/{}", number % 5), &value])));
    assert!(node.refused(&["put", "raft/5", &value]).contains("QUOTA"));
    node.done(&["put", "default/5", &value]);
}

#[test]
fn the_storage_is_described_and_restored_but_cannot_change() {
    let node = Node::start();
    create(&node, "mst");
    let update = |body: &str| node.run_with(&["collection", "update", "mst", "--file", "-"], body);
    assert!(update(&node.done(&["collection", "describe", "mst"])).status.success());
    assert!(
        String::from_utf8_lossy(&update("storage: disk").stderr).contains("storage is fixed at creation")
    );
    assert!(node.refused(&["collection", "create", "other", "--storage", "ram"]).contains("memory"));

    let backup = node.dir().join("backup").display().to_string();
    node.done(&["backup", &backup]);
    node.done(&["restore", &backup, "--only", "mst", "--as", "copy"]);
    assert_eq!(node.json(&["collection", "describe", "copy"])["storage"], "memory");
    assert_eq!(node.done(&["get", "copy/robot"]), "here");
}

#[test]
fn collections_share_one_budget_and_a_node_with_less_memory_still_starts() {
    let mut node = Node::start_with(None, &["storage.memory_bytes=4MiB"]);
    let value = "x".repeat(100_000);
    ["raft", "eventual"].into_iter().for_each(|kind| create(&node, kind));
    // The history of these writes alone exceeds the budget.
    (0..50).for_each(|_| drop(node.done(&["put", "eventual/robot", &value])));
    let put = |node: &Node, number: usize| node.run(&["put", &format!("raft/{number}"), &value]);
    let stored = (0..60).take_while(|number| put(&node, *number).status.success()).count();
    assert!((25..45).contains(&stored), "{stored}");
    assert!(node.refused(&["put", "eventual/other", &value]).contains("storage.memory_bytes"));
    node.done(&["put", "default/other", &value]);

    node.kill();
    node.set("storage.memory_bytes=1MiB");
    node.restart();
    assert_eq!(node.done(&["get", &format!("raft/{}", stored - 1)]), value);
    assert!(odgm_harness::stdout(&node.run(&["cluster", "status"])).contains("do not fit into the memory"));
    (0..stored).for_each(|number| drop(node.done(&["delete", &format!("raft/{number}")])));
    node.done(&["put", "raft/again", &value]);
}
