//! Nodes that start on an earlier copy of their data directory.

use std::path::PathBuf;
use std::process::Command;

use odgm_harness::{Cluster, DEADLINE, Node, Setup, collection, key, until};
use odgm_shard_client::{GridClient, Put, Seen};
use odgm_shard_protocol::protocol::Code;
use serde_json::{Value, json};

fn cluster_of(collections: &[&str]) -> Cluster {
    let settings = vec![format!("collections=[{}]", collections.join(", ")), SMALL_LOG.to_owned()];
    Cluster::start(&Setup { settings, ..Setup::default() })
}

/// Keeps the copies small.
const SMALL_LOG: &str = "storage.log.segment_bytes=1MiB";
const RAFT: &str = "{name: default, partitions: 1, replicas: 3}";

/// Takes a snapshot of the volume of a node, which may be running.
fn take_copy(node: &Node) -> PathBuf {
    let copy = node.data_dir().with_extension("copy");
    if node.is_started() {
        node.freeze();
    }
    assert!(Command::new("cp").arg("-a").arg(node.data_dir()).arg(&copy).status().unwrap().success());
    if node.is_started() {
        node.thaw();
    }
    copy
}

fn put_back(node: &Node, copy: PathBuf) {
    std::fs::remove_dir_all(node.data_dir()).unwrap();
    std::fs::rename(copy, node.data_dir()).unwrap();
}

/// Returns the last ledger that a node has saved. See `docs/internals/formats/volume.md`.
fn ledger(node: &Node) -> Value {
    let read = |name| {
        let bytes = std::fs::read(node.data_dir().join(name)).ok()?;
        let serial = u64::from_le_bytes(bytes.get(8..16)?.try_into().unwrap());
        Some((serial, serde_json::Deserializer::from_slice(&bytes[16..]).into_iter().next()?.ok()?))
    };
    let records = ["generation.0", "generation.1"].into_iter().filter_map(read);
    records.max_by_key(|(serial, _): &(u64, Value)| *serial).unwrap_or_default().1
}

/// Writes until all other nodes have stored a later generation of `node` than its current one.
fn make_copy_outdated(cluster: &Cluster, node: usize, name: &str) {
    let copied = ledger(&cluster[node]);
    let (id, sequence) = (copied["node"].to_string(), copied["lineage"]["sequence"].as_u64());
    until("the other nodes know a later generation", || {
        cluster[node].done(&["put", &format!("{name}/filler"), "1"]);
        let knows = |other: &Node| ledger(other)["peers"][&id]["sequence"].as_u64() > sequence;
        cluster.iter().enumerate().all(|(number, other)| number == node || knows(other))
    });
}

fn restore(node: &Node) -> Value {
    node.status().unwrap_or_default()["restore"].clone()
}

fn shown(node: &Node, name: &str, field: &str) -> Value {
    node.shard(name).unwrap_or_default()[field].clone()
}

fn await_equal(cluster: &Cluster, name: &str, field: impl Fn(&Node) -> Value) {
    until(&format!("all nodes are ready, with equal replicas of {name}"), || {
        cluster
            .iter()
            .all(|node| node.is_ready() && !field(node).is_null() && field(node) == field(&cluster[0]))
    });
}

fn await_new_incarnation(node: &Node, name: &str, before: &Value) {
    until(&format!("{name} has a new incarnation"), || {
        let now = shown(node, name, "incarnation");
        now.is_string() && now != *before
    });
}

async fn put(client: &GridClient, name: &str, object: &str) {
    client.put(&collection(name), &key(object), Put::value(b"v".to_vec()), None).await.unwrap();
}

async fn has(client: &GridClient, name: &str, object: &str) -> bool {
    match client.get(&collection(name), &key(object), Default::default()).await {
        Err(error) if error.code() == Some(Code::NotFound) => false,
        found => found.map(|_| true).unwrap(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_node_forms_no_majority_with_a_node_that_is_behind() {
    let mut cluster = cluster_of(&[RAFT]);
    let (client, incarnation) = (cluster.client(0).await, shown(&cluster[0], "default", "incarnation"));
    let copy = take_copy(&cluster[1]);
    make_copy_outdated(&cluster, 1, "default");
    cluster[2].kill();
    put(&client, "default", "acknowledged").await;
    cluster.kill_all();
    put_back(&cluster[1], copy);
    cluster[1].launch();
    cluster[2].launch();
    until("the restore is detected", || restore(&cluster[1])["state"] == "recovering");
    until("it says why it is not ready", || cluster[1].fetch("/readyz?verbose").contains("odgm-2 has seen"));
    // The recovery survives a restart.
    cluster[1].terminate();
    cluster[1].launch();
    until("the node is back", || restore(&cluster[1])["state"] == "recovering");
    cluster[0].launch();
    await_equal(&cluster, "default", |node| shown(node, "default", "revision"));
    assert!(has(&client, "default", "acknowledged").await);
    assert_eq!(shown(&cluster[1], "default", "incarnation"), incarnation);
    assert_eq!(restore(&cluster[1])["may_have_lost_writes"], json!([]));
    assert_eq!([restore(&cluster[0]), restore(&cluster[2])], [Value::Null, Value::Null], "after SIGKILL");
    client.session().close().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_converge_after_a_restore_that_no_running_node_could_detect() {
    let mut cluster = cluster_of(&[RAFT]);
    let (client, incarnation) = (cluster.client(0).await, shown(&cluster[0], "default", "incarnation"));
    cluster[2].kill();
    let copy = take_copy(&cluster[1]);
    for number in 0..20 {
        put(&client, "default", &format!("lost-{number}")).await;
    }
    cluster[0].done(&["collection", "create", "lost", "--partitions", "1", "--replicas", "3"]);
    cluster.kill_all();
    put_back(&cluster[1], copy);
    cluster[1].launch();
    cluster[2].restart();
    // This collection gets the group id of the lost one.
    cluster[2].done(&["collection", "create", "later", "--partitions", "1", "--replicas", "3"]);
    put(&client, "later", "later").await;
    put(&client, "default", "later").await;
    cluster[0].launch();
    // An election decides which history survives, independently for each shard.
    await_equal(&cluster, "default", |node| {
        let has_collection = ["later", "lost"].map(|name| node.shard(name).is_some());
        json!([shown(node, "default", "revision"), has_collection])
    });
    await_new_incarnation(&cluster[0], "default", &incarnation);
    let stayed = if cluster[0].shard("later").is_some() { "later" } else { "lost" };
    await_equal(&cluster, stayed, |node| shown(node, stayed, "revision"));
    let mut seen = Vec::new();
    for leader in ["odgm-0", "odgm-2"] {
        let transfer = ["shard", "transfer", "default/0", "--to", leader];
        until("leadership is transferred", || cluster[0].run(&transfer).status.success());
        seen.push((has(&client, "default", "later").await, has(&client, "default", "lost-0").await));
    }
    assert!(seen[0] == seen[1] && seen[0].0 != seen[0].1, "{seen:?}");
    assert_eq!(has(&client, stayed, "later").await, stayed == "later");
    let reports = |node: &Node| restore(node)["may_have_lost_writes"][0] == "@system/0";
    assert!(cluster.iter().any(|node| reports(node) && node.log().contains("acknowledged writes were lost")));
    client.session().close().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn two_restored_nodes_recover_from_the_third_and_resurrect_no_deleted_key() {
    let divergent = ["mst", "eventual"];
    let mut cluster = cluster_of(&[
        RAFT,
        "{name: mst, partitions: 1, replicas: 3, replication: mst}",
        "{name: eventual, partitions: 1, replicas: 3, replication: eventual, tombstones: {retain: 1s}}",
        "{name: none, partitions: 3, replicas: 1, replication: none}",
    ]);
    let client = cluster.client(0).await;
    let incarnations = ["mst", "none"].map(|name| (name, shown(&cluster[1], name, "incarnation")));
    let root = |name: &'static str| move |node: &Node| shown(node, name, "digest")["root"].clone();
    for name in divergent {
        put(&client, name, "deleted").await;
        put(&client, name, "kept").await;
        await_equal(&cluster, name, root(name));
    }
    let copies = [1, 2].map(|node| (node, take_copy(&cluster[node])));
    put(&client, "default", "acknowledged").await;
    for name in divergent {
        client.delete(&collection(name), &key("deleted"), None, None).await.unwrap();
    }
    for node in [1, 2] {
        make_copy_outdated(&cluster, node, "default");
    }
    until("the tombstones are removed", || {
        let is_clean = |node: &Node, name| shown(node, name, "digest")["tombstones"] == 0;
        cluster.iter().all(|node| divergent.into_iter().all(|name| is_clean(node, name)))
    });
    for (node, copy) in copies {
        cluster[node].kill();
        put_back(&cluster[node], copy);
    }
    // Start them one at a time, so that the second contacts the third node before it can form a majority with
    // the first.
    for node in [1, 2] {
        cluster[node].launch();
        until("the restore is detected", || restore(&cluster[node]).is_object());
    }
    for name in divergent {
        await_equal(&cluster, name, root(name));
        assert!(has(&client, name, "kept").await && !has(&client, name, "deleted").await, "{name}");
    }
    assert!(has(&client, "default", "acknowledged").await);
    for (name, before) in incarnations {
        await_new_incarnation(&cluster[1], name, &before);
    }
    client.session().close().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_was_rebuilt_accepts_no_deleted_key_from_the_next_restored_one() {
    let mut cluster = cluster_of(&[RAFT, "{name: mst, partitions: 1, replicas: 2, replication: mst}"]);
    let holders: Vec<usize> = (0..3).filter(|node| cluster[*node].shard("mst").is_some()).collect();
    let client = cluster.client((0..3).find(|node| !holders.contains(node)).unwrap()).await;
    let await_items = |cluster: &Cluster, items: u64| {
        let holds = |node: &usize| shown(&cluster[*node], "mst", "digest")["items"] == items;
        until(&format!("both replicas hold {items} items"), || holders.iter().all(holds));
    };
    put(&client, "mst", "deleted").await;
    put(&client, "mst", "kept").await;
    await_items(&cluster, 2);
    let copies: Vec<_> = holders.iter().map(|node| (*node, take_copy(&cluster[*node]))).collect();
    client.delete(&collection("mst"), &key("deleted"), None, None).await.unwrap();
    holders.iter().for_each(|node| make_copy_outdated(&cluster, *node, "default"));
    await_items(&cluster, 1);
    // The second replica sends its entries to the first, which has never seen the tombstone.
    for (node, copy) in copies {
        cluster[node].kill();
        put_back(&cluster[node], copy);
        cluster[node].restart();
        until("the restore is detected", || restore(&cluster[node]).is_object());
        until("it has recovered", || ledger(&cluster[node])["recovery"]["restored"] == false);
        await_items(&cluster, 1);
    }
    assert!(has(&client, "mst", "kept").await && !has(&client, "mst", "deleted").await);
    client.session().close().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_that_are_ahead_of_a_restored_single_node_start_over() {
    let mut node =
        Node::start_with(None, &["collections=[{name: default, partitions: 1, replicas: 1}]", SMALL_LOG]);
    let (client, name) = (node.client().await, collection("default"));
    put(&client, "default", "kept").await;
    let copy = take_copy(&node);
    let mut watch = client.watch(&name, "**").unwrap();
    for number in 0..5 {
        put(&client, "default", &format!("lost-{number}")).await;
    }
    while watch.next().await.unwrap().unwrap().found.revision < 6 {}
    node.kill();
    put_back(&node, copy);
    node.restart();
    assert!(has(&client, "default", "kept").await);

    let mut resumed = client.resume(&name, "**", None, 7).await.unwrap();
    let (seen, event) = tokio::time::timeout(DEADLINE, resumed.next()).await.unwrap().unwrap().unwrap();
    assert_eq!((seen, event.key), (Seen::Listed, key("kept")));
    put(&client, "default", "later").await;
    let told = tokio::time::timeout(DEADLINE, watch.next()).await.unwrap();
    assert_eq!(told.unwrap_err().code(), Some(Code::Compacted));
    assert_eq!(watch.next().await.unwrap().unwrap().key, key("later"));

    // This restore cannot be detected, but the operator can declare it.
    let incarnation = shown(&node, "default", "incarnation");
    node.terminate();
    std::fs::write(node.data_dir().join("restored"), "").unwrap();
    node.restart();
    await_new_incarnation(&node, "default", &incarnation);
    assert_eq!(restore(&node)["may_have_lost_writes"], json!(["@system/0", "default/0"]));
    assert!(has(&client, "default", "later").await && !node.data_dir().join("restored").exists());
    client.session().close().unwrap();
}
