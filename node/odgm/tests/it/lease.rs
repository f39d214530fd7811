//! An isolated leader serves no stale reads, regardless of its clock and its settings.

use std::time::{Duration, Instant};

use odgm_harness::clock::WallClocks;
use odgm_harness::{Cluster, Plane, Setup, Wires, until};

use crate::plain_client::Client;

/// Prepares three nodes that are connected through wires, with clocks that can be stopped. None is started
/// yet.
fn prepare() -> (Cluster, Wires, WallClocks) {
    let mut cluster = Cluster::prepare(&Setup { partitions: 1, ..Setup::default() });
    let wires = Wires::between(&mut cluster, &[Plane::Clients, Plane::Cluster]);
    let clocks = WallClocks::create(cluster.dir()).unwrap();
    for node in 0..cluster.len() {
        cluster[node].set_environment(clocks.environment(node));
    }
    (cluster, wires, clocks)
}

/// Blocks all traffic to and from a node. Its connections stay open.
fn isolate(wires: &Wires, node: usize) {
    let pairs = wires.pairs().into_iter().filter(|(from, to)| *from == node || *to == node);
    pairs.for_each(|pair| wires.way(pair).block());
}

/// Writes through a node other than `old`, once one of them serves.
async fn write_elsewhere(cluster: &Cluster, old: usize) {
    let serves = |node: &usize| *node != old && cluster[*node].served("default") > 0;
    let mut new = old;
    until("another node serves", || (0..3).find(serves).inspect(|node| new = *node).is_some());
    Client::connect(cluster[new].endpoint()).await.put("key", "second", "2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_resumes_after_a_suspend_serves_no_stale_read() {
    let (mut cluster, wires, clocks) = prepare();
    cluster.restart();
    let leader = cluster.await_serving("default");
    let client = Client::connect(cluster[leader].endpoint()).await;
    client.put("key", "first", "1").await;
    cluster[leader].freeze();
    let suspended = Instant::now();
    isolate(&wires, leader);
    write_elsewhere(&cluster, leader).await;
    // Subtract the time that the signal took, so that the clock does not go backwards.
    clocks.lose(leader, suspended.elapsed() - Duration::from_millis(50)).unwrap();
    cluster[leader].thaw();
    // The first session has timed out meanwhile.
    let answer = Client::connect(cluster[leader].endpoint()).await.get("key").await;
    assert!(!answer.is_value(), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_longer_election_timeout_than_its_followers_serves_no_stale_read() {
    let (mut cluster, wires, _clocks) = prepare();
    cluster[0].set("raft.election=20s..30s");
    cluster.restart();
    until("odgm-0 serves", || {
        cluster[0].run(&["shard", "transfer", "default/0", "--to", "odgm-0"]);
        cluster[0].served("default") > 0
    });
    let client = Client::connect(cluster[0].endpoint()).await;
    client.put("key", "first", "1").await;
    isolate(&wires, 0);
    write_elsewhere(&cluster, 0).await;
    let answer = client.get("key").await;
    assert!(!answer.is_value(), "{answer:?}");
}
