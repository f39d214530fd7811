//! Machine crashes under `storage.log.sync: none`, and data left by an earlier cluster.
//!
//! A node detects a system reboot through a marker file next to its log. Without the file, every start counts
//! as a reboot.

use odgm_harness::{Cluster, Node, Setup, collection, key, until};
use odgm_shard_client::{GridClient, Put};

fn unsynced(nodes: usize) -> Setup {
    let settings = vec!["storage.log.sync=none".to_owned()];
    Setup { nodes, partitions: 1, settings, ..Setup::default() }
}

/// Stops nodes as if their machines had crashed.
fn stop_with_the_machine(cluster: &mut Cluster, nodes: &[usize]) {
    for node in nodes {
        cluster[*node].kill();
    }
    for node in nodes {
        std::fs::remove_file(cluster[*node].data_dir().join("log/boot")).unwrap();
    }
}

async fn put(client: &GridClient, object: &str) {
    client
        .put(&collection("default"), &key(object), Put::value(object.as_bytes().to_vec()), None)
        .await
        .unwrap();
}

async fn holds(client: &GridClient, object: &str) {
    let found = client.get(&collection("default"), &key(object), Default::default()).await.unwrap();
    assert_eq!(found.value, object.as_bytes());
}

fn is_marked(node: &Node) -> bool {
    let shards = std::fs::read_dir(node.data_dir().join("shards")).unwrap();
    shards.map(|replica| replica.unwrap().path().join("incomplete")).any(|mark| mark.exists())
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_recover_with_their_remaining_data_after_a_machine_crash() {
    let mut cluster = Cluster::start(&unsynced(3));
    let client = cluster.client(0).await;
    put(&client, "alice").await;
    // A single crashed node catches up from the others.
    stop_with_the_machine(&mut cluster, &[2]);
    put(&client, "bob").await;
    cluster[2].restart();
    until("a replica that caught up has no mark", || !is_marked(&cluster[2]));
    // If all nodes crash together, they continue with the data they have.
    stop_with_the_machine(&mut cluster, &[0, 1, 2]);
    cluster.restart();
    for object in ["alice", "bob"] {
        holds(&client, object).await;
    }
    put(&client, "carol").await;
    until("no replica has a mark", || (0..3).all(|node| !is_marked(&cluster[node])));
    client.session().close().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_that_is_its_own_peer_recovers_with_its_remaining_data() {
    let mut cluster = Cluster::prepare(&unsynced(1));
    let own = format!("cluster.peers=[tcp/localhost:{}]", cluster[0].cluster.number());
    cluster[0].set(&own);
    // The name differs from the bootstrap node's; the node bootstraps because it is the only one.
    cluster[0].set("node.name=single");
    cluster[0].restart();
    let client = cluster.client(0).await;
    put(&client, "alice").await;
    stop_with_the_machine(&mut cluster, &[0]);
    cluster[0].restart();
    holds(&client, "alice").await;
    client.session().close().unwrap();
}

/// Earlier versions left nodes in this state after a machine crash: no identity, and the data moved aside.
#[test]
fn no_cluster_is_bootstrapped_while_a_node_holds_data_of_an_earlier_cluster() {
    let mut cluster = Cluster::prepare(&Setup { partitions: 1, ..Setup::default() });
    let aside = cluster[1].data_dir().join("damaged/shards/7-1");
    std::fs::create_dir_all(&aside).unwrap();
    cluster.iter_mut().for_each(Node::launch);
    let says = |node: usize, words: &str| cluster[node].fetch("/readyz?verbose").contains(words);
    until("the one that bootstraps says who holds data", || {
        says(0, "odgm-1 holds data of an earlier cluster")
    });
    until("that one says where", || says(1, "damaged/shards holds data"));
    assert!((0..3).all(|node| !cluster[node].is_ready()));
    // After the data is removed and the node is restarted, it bootstraps with the others.
    cluster[1].kill();
    std::fs::remove_dir_all(cluster[1].data_dir().join("damaged")).unwrap();
    cluster[1].launch();
    cluster.iter_mut().for_each(Node::await_ready);
}

#[test]
fn every_kind_gets_a_new_incarnation_before_it_serves_after_unsynced_writes() {
    let mut node = Node::start_with(None, &["storage.log.sync=none", "storage.data.sync=none"]);
    let kinds = ["raft", "mst", "eventual", "none"];
    for kind in kinds {
        node.done(&["collection", "create", kind, "--replication", kind, "--partitions", "2"]);
        node.done(&["put", &format!("{kind}/alice"), "1"]);
    }
    let incarnations = |node: &Node| kinds.map(|kind| node.json(&["meta", kind])["incarnation"].clone());
    let before = incarnations(&node);
    node.kill();
    node.restart();
    assert_eq!(incarnations(&node), before, "a killed process loses nothing");
    node.kill();
    for record in ["boot", "log/boot"] {
        std::fs::write(node.data_dir().join(record), "another boot").unwrap();
    }
    node.restart();
    let after = incarnations(&node);
    assert!(before.iter().zip(&after).all(|(before, after)| before != after), "{before:?} {after:?}");
    until("no replica has a mark", || !is_marked(&node));
    assert_eq!(node.terminate(), Some(0));
    node.restart();
    assert_eq!(incarnations(&node), after);
}
