//! Disks that hang, and replicas that are damaged. Nothing here repairs them.

use std::sync::Arc;
use std::time::Duration;

use odgm_shard_server::cluster::Replication;
use odgm_storage::composite::Damage;
use odgm_storage::unpoisoned::Unpoisoned;
use openraft_rt::AsyncRuntime;

use super::cluster::Cluster;
use super::fault_kind::Kind;
use super::node::Power;
use super::runtime::SimulatedRuntime;
use super::{restore, world};

/// Makes the disk of a node hang until the cluster is healed or the process exits.
pub(super) fn hang_disk(cluster: &Cluster, node: u64) {
    if let Some(life) = cluster.life(node) {
        cluster.around.oracle.note(|| format!("the disk of node {node} hangs"));
        life.set_disk_hangs(true);
        cluster.fired(Kind::HungDisk);
    }
}

/// Damages one replica. A damaged log is found at startup, so its node restarts.
pub(super) fn inflict(cluster: &Cluster, node: u64, group: u64, damage: Damage) {
    cluster.around.oracle.note(|| format!("node {node} group {group}: damaged {damage:?}"));
    cluster.with_machine(node, |node| {
        let mut directories = node.directories.lock().unpoisoned();
        let directory = directories.entry(group).or_default();
        (directory.damage, directory.fails_writes) = (Some(damage), world::one_in(2));
    });
    if damage == Damage::Log {
        cluster.crash(node, Power::Kept, Duration::from_millis(world::between(1, 300)));
    }
    cluster.fired(Kind::Damage);
}

/// Damages another minority of each group, and waits until the nodes have repaired it.
pub(super) async fn minorities(cluster: Arc<Cluster>) {
    if !cluster.begin_restore() {
        return;
    }
    let plan = &cluster.around.plan;
    for group in 1..=plan.shards {
        for (_, node) in (0..plan.nodes / 2).zip(world::shuffled(plan.nodes)) {
            let is_log = plan.kind == Replication::Raft && world::one_in(3);
            inflict(&cluster, node, group, if is_log { Damage::Log } else { Damage::Data });
        }
    }
    while remains(&cluster) {
        SimulatedRuntime::sleep(Duration::from_millis(100)).await;
    }
    for node in 1..=plan.nodes {
        restore::await_recovery(&cluster, node).await;
    }
    cluster.end_rebuild();
}

/// Returns whether any replica is damaged.
pub(super) fn remains(cluster: &Cluster) -> bool {
    let directories =
        (1..=cluster.around.plan.nodes).map(|id| cluster.with_machine(id, |node| node.directories.clone()));
    directories
        .into_iter()
        .any(|of_node| of_node.lock().unpoisoned().values().any(|directory| directory.damage.is_some()))
}
