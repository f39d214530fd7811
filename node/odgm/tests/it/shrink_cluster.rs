//! Shrinking a cluster node by node: a node leaves only after its votes have moved.

use odgm_harness::{Cluster, Setup, eventually, odgm, until};
use odgm_shard_client::GridClient;
use serde_json::{Value, json};

const KINDS: [&str; 3] = ["raft", "mst", "eventual"];
const OBJECTS: usize = 16;

/// Uses long election timeouts, because nodes leave in these tests but never fail.
fn setup(nodes: usize) -> Setup {
    let settings = ["raft.heartbeat=200ms", "raft.election=1s..2s"].map(str::to_owned).to_vec();
    Setup { nodes, settings, ..Setup::default() }
}

fn create(cluster: &Cluster, replicas: &str) {
    for kind in KINDS {
        cluster[0].done(&["collection", "create", kind, "--replication", kind, "--replicas", replicas]);
        for n in 0..OBJECTS {
            cluster[0].done(&["put", &format!("{kind}/o{n}"), &format!("v{n}")]);
        }
    }
}

fn read_all(cluster: &Cluster) {
    for kind in KINDS {
        for n in 0..OBJECTS {
            let read = cluster[0].done(&["get", &format!("{kind}/o{n}")]);
            assert_eq!(read, format!("v{n}"), "{kind}/o{n}");
        }
    }
}

fn update(cluster: &Cluster, collection: &str, replicas: u32) {
    let file = cluster.dir().join("update.json");
    std::fs::write(&file, json!({"replicas": replicas}).to_string()).unwrap();
    cluster[0].done(&["collection", "update", collection, "--file", file.to_str().unwrap()]);
}

fn resize(cluster: &Cluster, replicas: u32) {
    ["default"].into_iter().chain(KINDS).for_each(|collection| update(cluster, collection, replicas));
}

/// Waits for each of these nodes to exit on its own because it was removed.
fn await_gone(cluster: &mut Cluster, nodes: &[usize]) {
    for node in nodes {
        assert_eq!(cluster[*node].await_end(), Some(1), "{}", cluster[*node].log());
        assert!(
            cluster[*node].log().contains("this node is no longer a cluster member"),
            "{}",
            cluster[*node].log()
        );
    }
}

async fn nodes(client: &GridClient) -> Vec<Value> {
    let listed = client.admin("nodes", None, &[], None).await.unwrap();
    listed.as_array().unwrap().clone()
}

#[test]
fn five_nodes_shrink_to_one_despite_concurrent_removals() {
    let mut cluster = Cluster::start(&setup(5));
    create(&cluster, "3");
    resize(&cluster, 3);
    let endpoint = cluster[0].endpoint().to_owned();
    let remove = |node: &str| {
        // A temporarily rejected removal is retried until it succeeds.
        let (endpoint, node) = (endpoint.clone(), node.to_owned());
        std::thread::spawn(move || {
            odgm(&["--connect", &endpoint, "--timeout", "120s", "node", "remove", &node]).status.code()
        })
    };
    let both = [remove("odgm-4"), remove("odgm-3")];
    assert_eq!(both.map(|removed| removed.join().unwrap()), [Some(0), Some(0)]);
    await_gone(&mut cluster, &[3, 4]);
    read_all(&cluster);

    // There are as many replicas as nodes, so no further node can be removed.
    let refused = odgm(&["--connect", cluster[0].endpoint(), "node", "remove", "odgm-2"]);
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("reduce its replica count first"),
        "{refused:?}"
    );
    resize(&cluster, 2);
    // Remove the node while the previous change is still in progress.
    cluster[0].done(&["node", "remove", "odgm-2"]);
    await_gone(&mut cluster, &[2]);
    read_all(&cluster);
    // Drain first, so that the remaining replica is on the other node.
    cluster[0].done(&["node", "drain", "odgm-1"]);
    resize(&cluster, 1);
    cluster[0].done(&["node", "remove", "odgm-1"]);
    await_gone(&mut cluster, &[1]);
    read_all(&cluster);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_node_stopped_too_early_hands_over_its_votes_after_restart() {
    let mut cluster = Cluster::start(&setup(3));
    create(&cluster, "2");
    resize(&cluster, 2);
    update(&cluster, "raft", 1);
    let client = cluster[0].client().await;
    let is_still = async || nodes(&client).await.iter().all(|node| node["moving"] == 0);
    eventually("nothing moves", is_still).await;
    let removed = (1..3)
        .find(|node| !cluster[*node].shards("raft").is_empty())
        .expect("four partitions on three nodes");
    let path = format!("nodes/odgm-{removed}");
    client.admin(&path, Some("remove"), &[], None).await.unwrap();
    cluster[removed].kill();
    let unserved = |cluster: &Cluster| {
        let meta = cluster[0].json(&["meta", "raft"]);
        meta["shards"].as_array().unwrap().iter().any(|shard| shard["serving"].is_null())
    };
    until("its partitions are not served without it", || unserved(&cluster));
    cluster[removed].launch();
    await_gone(&mut cluster, &[removed]);
    read_all(&cluster);
}
