//! `mst` and `eventual` collections during a network partition: each side keeps serving, and all replicas
//! converge afterwards.
//!
//! `ODGM_CUT_SECONDS` sets the duration of the network partition, and `ODGM_CUT_KEYS` the number of keys
//! written during it.

use std::time::{Duration, Instant};

use odgm_harness::load::fill;
use odgm_harness::{Cluster, Node, Plane, Setup, Wires, collection, key, until};

use crate::plain_client::sized;

const VALUE_BYTES: usize = 1024;

/// Starts nodes with one partition that is replicated on all of them.
pub(crate) fn start(kind: &str, nodes: usize) -> (Cluster, Wires) {
    let collection = format!("{{name: default, partitions: 1, replicas: {nodes}, replication: {kind}}}");
    let settings = vec![format!("collections=[{collection}]")];
    let mut cluster = Cluster::prepare(&Setup { nodes, settings, ..Setup::default() });
    let wires = Wires::between(&mut cluster, &[Plane::Clients, Plane::Cluster]);
    cluster.restart();
    until("all see one server", || {
        (0..nodes).filter(|node| serves(&cluster, *node)).count() == 1 && roots(&cluster).is_some()
    });
    (cluster, wires)
}

fn passes(time: Duration) {
    let start = Instant::now();
    while let Some(left) = time.checked_sub(start.elapsed()) {
        std::thread::park_timeout(left);
    }
}

/// Returns the fingerprints of all replicas, once every replica reports one.
fn roots(cluster: &Cluster) -> Option<Vec<String>> {
    let root = |node: &Node| Some(node.shard("default")?["digest"]["root"].as_str()?.to_owned());
    cluster.iter().map(root).collect()
}

pub(crate) fn are_equal(cluster: &Cluster) -> bool {
    roots(cluster).is_some_and(|roots| roots.windows(2).all(|pair| pair[0] == pair[1]))
}

pub(crate) fn serves(cluster: &Cluster, node: usize) -> bool {
    cluster[node].served("default") > 0
}

fn object(at: u64) -> String {
    format!("object-{at:06}")
}

/// Disconnects two replicas, writes on both sides, reconnects them, and waits until they converge.
async fn cut_and_heal(kind: &str) {
    let keys = sized("ODGM_CUT_KEYS", 200);
    let lasts = Duration::from_secs(sized("ODGM_CUT_SECONDS", 0));
    let (cluster, wires) = start(kind, 2);
    wires.cut_off(&[1]);
    let began = Instant::now();
    until("both sides serve", || serves(&cluster, 0) && serves(&cluster, 1));
    let clients = [cluster[0].client().await, cluster[1].client().await];
    // A tenth of the keys is written on both sides.
    let second = keys * 9 / 10;
    let write = async |side: usize, objects: std::ops::Range<u64>| {
        let values = objects.map(|at| (object(at), vec![side as u8; VALUE_BYTES]));
        fill(&clients[side], "default", values).await;
    };
    tokio::join!(write(0, 0..keys), write(1, second..second + keys));
    assert!(!are_equal(&cluster));
    passes(lasts.saturating_sub(began.elapsed()));
    let before = wires.bytes(Plane::Cluster);
    wires.restore();
    let healed = Instant::now();
    until("equal replicas", || are_equal(&cluster));
    let took = healed.elapsed();
    until("one server", || serves(&cluster, 0) != serves(&cluster, 1));
    let moved = wires.bytes(Plane::Cluster) - before;
    let changed = keys * 19 / 10 * VALUE_BYTES as u64;
    eprintln!(
        "{kind}: {keys} keys on each side in {:?}; equal {took:?} after it; {moved} bytes passed, {:.3} of what changed",
        healed - began,
        moved as f64 / changed as f64
    );
    // The fixed overhead of a link is negligible when much data is written.
    assert!(moved * 2 <= changed * 3 + (1 << 20), "{moved} bytes for {changed}");
    for at in [0, second, keys - 1, second + keys - 1] {
        let mut values = Vec::new();
        for client in &clients {
            let found = client.get(&collection("default"), &key(&object(at)), Default::default()).await;
            values.push(found.unwrap().value);
        }
        assert_eq!(values[0], values[1]);
    }
    if kind == "mst" && !lasts.is_zero() {
        idle(&cluster, &wires);
    }
    for client in clients {
        client.session().close().unwrap();
    }
}

/// Measures the idle traffic of converged replicas, with and without many additional shards.
fn idle(cluster: &Cluster, wires: &Wires) {
    const SHARDS: u64 = 64;
    const SECONDS: u64 = 20;
    let rate = || {
        let before = wires.bytes(Plane::Cluster);
        passes(Duration::from_secs(SECONDS));
        (wires.bytes(Plane::Cluster) - before) / SECONDS
    };
    let few = rate();
    let (create, shards) = (["collection", "create", "many", "--replication", "mst"], SHARDS.to_string());
    cluster[0].done(&[&create[..], &["--partitions", &shards, "--replicas", "2"]].concat());
    until("all of them run", || {
        let digests = |node: usize| {
            let status = cluster[node].status()?;
            let shards = status["shards"].as_array()?.clone();
            Some(shards.iter().filter(|shard| shard["digest"]["root"].is_string()).count() as u64)
        };
        (0..2).all(|node| digests(node) == Some(SHARDS + 1))
    });
    passes(Duration::from_secs(3));
    let many = rate();
    let each = many.saturating_sub(few) / SHARDS;
    eprintln!("idle: {few} bytes/s with one shard, {many} with {} of them: {each} each", SHARDS + 1);
    assert!(each <= 200, "{each} bytes/s for each shard");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_names_a_broken_link_between_two_nodes() {
    let (cluster, wires) = start("mst", 3);
    let statuses = || cluster.iter().map(|node| odgm_harness::stdout(&node.run(&["cluster", "status"])));
    let leader = cluster.await_serving("@system");
    let ends = Vec::from_iter((0..3).filter(|node| *node != leader));
    [(ends[0], ends[1]), (ends[1], ends[0])].into_iter().for_each(|pair| wires.way(pair).close());
    let problem = format!("degraded: odgm-{} and odgm-{} cannot reach each other", ends[0], ends[1]);
    until("each node shows the link", || statuses().all(|status| status.contains(&problem)));
    wires.restore();
    until("the cluster is healthy", || statuses().all(|status| status.starts_with("healthy")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_sides_of_a_network_partition_converge_with_traffic_proportional_to_the_changes() {
    for kind in ["mst", "eventual"] {
        cut_and_heal(kind).await;
    }
}
