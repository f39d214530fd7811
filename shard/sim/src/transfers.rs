//! Planned changes of the serving replica while plain puts arrive.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::ReplicaId;
use openraft_rt::AsyncRuntime;

use super::client::{Client, session_name};
use super::cluster::Cluster;
use super::facts::{Seen, Spot};
use super::fault_kind::Kind;
use super::node::Power;
use super::plan::Workload;
use super::runtime::SimulatedRuntime;
use super::surroundings::name;
use super::world;

/// The number of the client that publishes.
const PUBLISHER: u64 = 1;
/// The longest latency of a link that the manual allows.
const SLOW: Duration = Duration::from_millis(150);
/// Time after which earlier transfers and requests have ended.
const CALM: Duration = Duration::from_secs(7);

/// Transfers a random group. Whatever other faults do meanwhile, no put may run twice.
pub(super) async fn under_faults(cluster: Arc<Cluster>) {
    let client = Client::new(cluster.clone(), world::between(1, cluster.around.plan.shards), PUBLISHER);
    let publish = || {
        if cluster.around.plan.workload == Workload::Values && !cluster.only_reads() {
            client.publish(None);
        }
    };
    if transfer(&cluster, client.group, publish).await {
        cluster.fired(Kind::Transfer);
    }
}

/// Transfers a group twice in a healthy cluster in which one link of the publisher's node is slow. No put and no
/// captured sample may be lost.
pub(super) async fn over_slow_link(cluster: &Arc<Cluster>) {
    let (around, nodes) = (&cluster.around, world::shuffled(cluster.around.plan.nodes));
    let client = Client::new(cluster.clone(), 1, PUBLISHER);
    // The shortest timeouts are meant for faster links.
    let latency = if around.plan.faults.contains(&Kind::MixedTiming) { SLOW / 4 } else { SLOW };
    around.network.slow_down(&name(nodes[0]), &name(nodes[1]), latency);
    around.front.slow_down(&session_name(1, PUBLISHER), &name(nodes[1]), latency);
    SimulatedRuntime::sleep(CALM).await;

    let mut values = BTreeSet::new();
    for _ in 0..2 {
        let mut publish = || {
            values.extend([client.publish(None), client.publish(Some(format!("fleet/{}", world::below(6))))])
        };
        publish();
        if transfer(cluster, 1, publish).await {
            cluster.fired(Kind::SlowTransfer);
        }
    }
    around.network.slow_down(&name(nodes[0]), &name(nodes[1]), Duration::ZERO);
    SimulatedRuntime::sleep(CALM / 2).await;
    around.oracle.see(Spot { node: 0, group: 1 }, Seen::Published { values });
}

/// Restarts each node of a healthy cluster with divergent replicas in order. No put may be lost.
pub(super) async fn rolling_restart(cluster: &Arc<Cluster>) {
    let (client, mut values) = (Client::new(cluster.clone(), 1, PUBLISHER), BTreeSet::new());
    let restart = async {
        for node in 1..=cluster.around.plan.nodes {
            let supervisor = cluster.with_machine(node, |node| node.process.as_ref()?.supervisor.upgrade());
            if let Some((supervisor, running)) = supervisor.zip(cluster.running(Spot { node, group: 1 })) {
                running.in_process(supervisor.leave()).await;
            }
            cluster.crash(node, Power::Kept, CALM / 2);
            // The next node leaves before, during or after the return of the partition.
            SimulatedRuntime::sleep(CALM / 2 + Duration::from_millis(world::between(2_000, 8_000))).await;
        }
    };
    let mut restart = std::pin::pin!(restart);
    while SimulatedRuntime::timeout(Duration::from_millis(world::between(5, 50)), &mut restart).await.is_err()
    {
        values.insert(client.publish(None));
    }
    SimulatedRuntime::sleep(CALM / 2).await;
    cluster.around.oracle.see(Spot { node: 0, group: 1 }, Seen::Published { values });
}

/// Transfers a group to another node, and calls `publish` meanwhile. Returns whether the transfer succeeded.
pub(super) async fn transfer(cluster: &Cluster, group: u64, mut publish: impl FnMut()) -> bool {
    let Some((from, running)) = cluster.serving(group) else { return false };
    let to = world::shuffled(cluster.around.plan.nodes).into_iter().find(|node| *node != from);
    cluster.around.oracle.note(|| format!("node {from} transfers group {group} to {to:?}"));
    let to = to.map(|node| ReplicaId(cluster.with_machine(node, |node| node.replica)));
    let (mut transfer, until) = (std::pin::pin!(running.transfer(Vec::from_iter(to))), world::now() + CALM);
    while world::now() < until {
        match SimulatedRuntime::timeout(Duration::from_millis(world::between(5, 100)), &mut transfer).await {
            Ok(is_done) => return is_done,
            Err(_) => publish(),
        }
    }
    false
}
