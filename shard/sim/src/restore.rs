//! The restored-volume fault: a node starts on an earlier copy of its disk.
//!
//! The copy is taken while the node runs or is down, and is restored once every other node has stored a later
//! generation of the node. The restore is therefore detectable, and no acknowledged write may be lost. Most
//! restores happen at the worst moment: only the restored node and the leader had the last writes, and the
//! leader is down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_server::replication::volume::VolumeGuard;
use odgm_storage::disk::SimDisk;
use odgm_storage::unpoisoned::Unpoisoned;
use openraft_rt::AsyncRuntime;

use super::cluster::Cluster;
use super::data::Remains;
use super::facts::{Seen, Spot};
use super::fault_kind::Kind;
use super::files::Directory;
use super::node::{Node, Power};
use super::runtime::SimulatedRuntime;
use super::world;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A snapshot of a node's volume.
struct VolumeCopy {
    disk: SimDisk,
    data: BTreeMap<u64, Remains>,
    directories: BTreeMap<u64, Directory>,
    /// The sequence number of its generation.
    sequence: u64,
}

fn ms(low: u64, high: u64) -> Duration {
    Duration::from_millis(world::between(low, high))
}

/// Copies the volume of a node, restores the copy later, and waits until the node has recovered.
pub(super) async fn restore_volume(cluster: Arc<Cluster>, node: u64, until: Duration) {
    if !cluster.begin_restore() {
        return;
    }
    let outlives = cluster.around.plan.data_outlives;
    if let Some(Some(copy)) = cluster.with_node(node, |node| take_copy(node, outlives)) {
        if world::one_in(2) {
            // Restart the node, so that the copy dates from an earlier process.
            cluster.crash(node, Power::Kept, ms(1, 100));
        }
        if await_witnesses(&cluster, node, copy.sequence, until).await {
            let cut =
                if world::one_in(4) { Vec::new() } else { isolate_bystanders(&cluster, node, until).await };
            put_back(&cluster, node, copy);
            cluster.unblock(&cut);
            await_recovery(&cluster, node).await;
        }
    }
    cluster.end_rebuild();
}

fn take_copy(node: &Node, data_outlives: bool) -> Option<VolumeCopy> {
    let process = node.process.as_ref().filter(|_| !node.tainted)?;
    let layers = process.data.lock().unpoisoned().clone();
    let data = layers.iter().filter(|_| data_outlives);
    let data = data.map(|(group, data)| Some((*group, data.after_death().ok()?))).collect::<Option<_>>()?;
    let sequence = process.volume.as_ref()?.saved_sequence(node.id);
    Some(VolumeCopy {
        disk: node.disk.fork(),
        data,
        directories: node.directories.lock().unpoisoned().clone(),
        sequence,
    })
}

fn guard(cluster: &Cluster, node: u64) -> Option<Arc<VolumeGuard>> {
    cluster.with_node(node, |node| node.process.as_ref()?.volume.clone())?
}

/// Waits until every other node has stored a later generation. Returns `false` if the fault phase ends first.
async fn await_witnesses(cluster: &Cluster, node: u64, copied: u64, until: Duration) -> bool {
    let mut unaware: Vec<u64> = (1..=cluster.around.plan.nodes).filter(|other| *other != node).collect();
    while !unaware.is_empty() && world::now() < until {
        SimulatedRuntime::sleep(POLL_INTERVAL).await;
        unaware
            .retain(|other| guard(cluster, *other).is_none_or(|guard| guard.saved_sequence(node) <= copied));
    }
    unaware.is_empty()
}

/// Cuts off a minority while writes continue, then stops the rest of the majority. Returns the blocked links.
async fn isolate_bystanders(cluster: &Cluster, node: u64, until: Duration) -> Vec<(u64, u64)> {
    let (nodes, leader) = (cluster.around.plan.nodes, cluster.serving(1).map(|(leader, _)| leader));
    let mut others: Vec<u64> = (1..=nodes).filter(|other| *other != node).collect();
    others.sort_by_key(|other| Some(*other) == leader);
    let (minority, majority) = others.split_at(others.len() / 2);
    let pairs = minority.iter().flat_map(|one| majority.iter().chain([&node]).map(|other| (*one, *other)));
    let cut: Vec<_> = pairs.flat_map(|(one, other)| [(one, other), (other, one)]).collect();
    cut.iter().for_each(|(from, to)| cluster.block(*from, *to));
    // Entries that were in flight to the minority have arrived by then.
    SimulatedRuntime::sleep(ms(100, 300)).await;
    let committed = || cluster.around.oracle.with_facts(|facts| facts.committed_upto(1));
    let before = committed();
    while committed() == before && world::now() < until {
        SimulatedRuntime::sleep(POLL_INTERVAL).await;
    }
    for other in majority {
        cluster.crash(*other, Power::Kept, ms(2_000, 3_500));
    }
    cut
}

fn put_back(cluster: &Cluster, node: u64, copy: VolumeCopy) {
    cluster.crash(node, Power::Lost, ms(1, 300));
    cluster.with_machine(node, |node| {
        (node.disk, node.remains, node.full) = (copy.disk, copy.data, false);
        node.directories = Arc::new(copy.directories.into());
    });
    for group in 1..=cluster.around.plan.shards {
        cluster.around.oracle.see(Spot { node, group }, Seen::Wiped);
    }
    cluster.around.oracle.note(|| format!("node {node} is restored from an earlier copy"));
    cluster.fired(Kind::RestoredVolume);
}

pub(super) async fn await_recovery(cluster: &Cluster, node: u64) {
    let has_caught_up = |group| {
        let running = cluster.running(Spot { node, group });
        running.is_some_and(|running| running.raft().is_none_or(|raft| raft.has_caught_up()))
    };
    // A node that is killed before its ledger records the recovery recovers again. Together with the next
    // restored node it would form a majority.
    let is_saved = || guard(cluster, node).is_some_and(|guard| guard.has_saved_recovery());
    while !((1..=cluster.around.plan.shards).all(has_caught_up) && is_saved()) {
        SimulatedRuntime::sleep(POLL_INTERVAL).await;
    }
}
