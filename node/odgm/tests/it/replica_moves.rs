//! Replica moves: to a joining node, off a drained node, and when the replica count changes.

use odgm_harness::{Cluster, DEADLINE, Node, Setup, within};
use serde_json::{Value, json};

const KINDS: [&str; 2] = ["raft", "mst"];
const OBJECTS: usize = 20;

/// Returns the shards that a node runs, excluding the system shard.
fn shards(cluster: &Cluster, node: usize) -> Option<Vec<Value>> {
    let status = cluster[node].status()?;
    let shards = status["shards"].as_array()?.iter();
    Some(shards.filter(|shard| shard["collection"] != "@system").cloned().collect())
}

/// Waits with a timeout that is long enough for replica moves.
fn await_that(what: &str, holds: impl FnMut() -> bool) {
    within(2 * DEADLINE, what, holds);
}

/// Returns whether every shard of a collection has this many running replicas, all of them voters where
/// applicable.
fn is_settled(cluster: &Cluster, nodes: &[usize], collection: &str, replicas: usize) -> bool {
    let running: Vec<Value> = nodes.iter().filter_map(|node| shards(cluster, *node)).flatten().collect();
    let of: Vec<&Value> = running.iter().filter(|shard| shard["collection"] == collection).collect();
    let votes = |shard: &Value| shard["voters"].as_array().is_none_or(|voters| voters.len() == replicas);
    of.len() == 4 * replicas && (collection == "mst" || of.iter().all(|shard| votes(shard)))
}

/// Returns whether every partition is served.
fn is_served(cluster: &Cluster, collection: &str) -> bool {
    let meta = cluster[1].json(&["meta", collection]);
    meta["shards"].as_array().unwrap().iter().all(|shard| !shard["serving"].is_null())
}

fn read_all(cluster: &Cluster, node: usize) {
    for kind in KINDS {
        for n in 0..OBJECTS {
            assert_eq!(cluster[node].done(&["get", &format!("{kind}/o{n}")]), format!("v{n}"));
        }
    }
}

/// Starts an empty node configured with the endpoints of the other three.
fn start_fourth_node(cluster: &mut Cluster, settings: &[&str]) -> usize {
    let new = cluster.add(0, &cluster.dir().join("odgm-3"));
    let all = |endpoint: fn(&Node) -> &str| cluster[..3].iter().map(endpoint).collect::<Vec<_>>().join(", ");
    let peers = format!("cluster.peers=[{}]", all(|node| node.cluster.endpoint()));
    let connect = format!("zenoh.connect=[{}]", all(Node::endpoint));
    for setting in ["node.name=odgm-3", &peers, &connect].iter().chain(settings) {
        cluster[new].set(setting);
    }
    cluster[new].launch();
    new
}

#[test]
fn a_node_that_joins_automatically_gets_as_many_replicas_as_the_others() {
    let mut cluster = Cluster::start(&Setup::default());
    cluster[0].done(&["collection", "create", "even", "--partitions", "8", "--replicas", "2"]);
    let new = start_fourth_node(&mut cluster, &["cluster.auto_join=true"]);
    cluster[new].await_ready();
    await_that("four replicas on each node", || cluster.iter().all(|node| node.shards("even").len() == 4));
}

/// Models a StatefulSet pod that gets its old volume back after scaling down and up again.
#[test]
fn a_removed_node_rejoins_as_a_new_node_only_after_it_is_reinstalled() {
    let mut cluster = Cluster::start(&Setup::default());
    let new = start_fourth_node(&mut cluster, &["cluster.auto_join=true", "node.installation=first"]);
    cluster[new].await_ready();
    let node = |cluster: &Cluster| cluster[new].status().map(|status| status["node"].clone());
    let before = node(&cluster);

    cluster[0].done(&["node", "remove", "odgm-3"]);
    // The supervisor restarts the node within the same installation.
    for _ in 0..2 {
        assert_eq!(cluster[new].await_end(), Some(1), "{}", cluster[new].log());
        assert!(cluster[new].log().contains("with an empty data directory"), "{}", cluster[new].log());
        cluster[new].launch();
    }
    assert_eq!(cluster[new].await_end(), Some(1));
    let count = |cluster: &Cluster| cluster[1].json(&["node", "list"]).as_array().unwrap().len();
    assert_eq!(count(&cluster), 3);

    cluster[new].set("node.installation=second");
    cluster[new].launch();
    assert_eq!(cluster[new].await_end(), Some(1), "{}", cluster[new].log());
    cluster[new].restart();
    assert_eq!(count(&cluster), 4);
    assert_ne!(node(&cluster), before);

    // A member whose pod was replaced also records the new installation.
    cluster[new].terminate();
    cluster[new].set("node.installation=third");
    cluster[new].restart();
    let noted = cluster[new].data_dir().join("installation");
    await_that("it is noted", || std::fs::read_to_string(&noted).is_ok_and(|noted| noted == "third"));
    cluster[0].done(&["node", "remove", "odgm-3"]);
    assert_eq!(cluster[new].await_end(), Some(1));
    assert!(cluster[new].log().contains("with an empty data directory"), "{}", cluster[new].log());
}

#[test]
fn leadership_is_rebalanced_after_one_node_led_all_partitions() {
    let mut cluster = Cluster::start(&Setup::default());
    cluster[0].done(&["collection", "create", "even", "--partitions", "6"]);
    for node in [0, 1] {
        cluster[node].kill();
        cluster[node].restart();
    }
    await_that("two partitions on each node", || cluster.iter().all(|node| node.served("even") == 2));
    // Leadership transferred by an operator is not moved back.
    let meta = cluster[0].json(&["meta", "even"]);
    let to = if meta["shards"][0]["serving"] == "odgm-1" { "odgm-2" } else { "odgm-1" };
    cluster[0].done(&["shard", "transfer", "even/0", "--to", to]);
    let map = cluster[0].json(&["meta", "even"]);
    assert_eq!(map["shards"][0]["replicas"][0], to, "{map}");
}

#[test]
fn replicas_move_to_a_node_that_joins_and_off_one_that_is_drained_and_removed() {
    let mut cluster = Cluster::start(&Setup::default());
    for kind in KINDS {
        let create = ["collection", "create", kind, "--replication", kind, "--replicas", "2"];
        cluster[0].done(&create);
        for n in 0..OBJECTS {
            cluster[0].done(&["put", &format!("{kind}/o{n}"), &format!("v{n}")]);
        }
    }
    let update = cluster.dir().join("update.json");
    std::fs::write(&update, json!({"replicas": 3}).to_string()).unwrap();
    for kind in KINDS {
        let file = update.to_str().unwrap();
        assert_eq!(cluster[0].json(&["collection", "update", kind, "--file", file])["replicas"], 3);
        await_that(kind, || is_settled(&cluster, &[0, 1, 2], kind, 3));
    }

    // An empty node waits until it is put into service.
    let new = start_fourth_node(&mut cluster, &["cluster.auto_join=false"]);
    let is = |cluster: &Cluster, state: &str| {
        let nodes = cluster[1].json(&["node", "list"]);
        nodes.as_array().unwrap().iter().any(|node| node["state"] == state)
    };
    await_that("waiting", || is(&cluster, "waiting"));
    cluster[1].done(&["node", "undrain", "odgm-3"]);
    cluster[new].await_ready();
    await_that("a share", || shards(&cluster, new).is_some_and(|shards| !shards.is_empty()));

    cluster[1].done(&["node", "drain", "odgm-0"]);
    assert!(is(&cluster, "drained"));
    await_that("drained", || shards(&cluster, 0).is_some_and(|shards| shards.is_empty()));
    for kind in KINDS {
        await_that(kind, || is_settled(&cluster, &[1, 2, new], kind, 3));
    }
    let serves = |cluster: &Cluster| cluster[0].shard("@system").unwrap()["role"] == "serving";
    await_that("leadership is transferred", || !serves(&cluster));
    read_all(&cluster, new);

    cluster[1].done(&["node", "remove", "odgm-0"]);
    assert_eq!(cluster[0].await_end(), Some(1), "{}", cluster[0].log());
    assert!(cluster[0].log().contains("this node is no longer a cluster member"), "{}", cluster[0].log());
    assert_eq!(cluster[1].json(&["node", "list"]).as_array().unwrap().len(), 3);
    // The three remaining nodes tolerate the loss of one.
    cluster[2].kill();
    for kind in KINDS {
        cluster[1].done(&["put", &format!("{kind}/o0"), "v0"]);
    }
    read_all(&cluster, new);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_moves_that_are_reverted_before_they_complete_lose_nothing() {
    let mut cluster = Cluster::start(&Setup::default());
    // The command line would wait until the replicas have moved.
    let client = cluster[2].client().await;
    for kind in KINDS {
        let create = ["collection", "create", kind, "--replication", kind, "--replicas", "1"];
        cluster[2].done(&create);
        for n in 0..OBJECTS {
            cluster[2].done(&["put", &format!("{kind}/o{n}"), &format!("v{n}")]);
        }
    }
    // Each replica is reassigned before its move completes; one node is killed during a move.
    for (node, stops) in [(0, false), (1, true), (0, false), (1, false)] {
        let name = format!("nodes/odgm-{node}");
        client.admin(&name, Some("drain"), &[], None).await.unwrap();
        if stops {
            cluster[node].kill();
            cluster[node].restart();
        }
        client.admin(&name, Some("undrain"), &[], None).await.unwrap();
    }
    for kind in KINDS {
        await_that(kind, || is_settled(&cluster, &[0, 1, 2], kind, 1));
        await_that(kind, || is_served(&cluster, kind));
    }
    read_all(&cluster, 1);
}
