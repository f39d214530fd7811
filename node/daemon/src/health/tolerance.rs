//! How many more nodes may fail while every replicated partition keeps serving.

use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_shard_server::cluster::recovery::DEFAULT_REPLICAS;
use odgm_shard_server::cluster::{ClusterMap, ReplicaRecord, Replication};
use odgm_shard_server::replication::DiskReport;
use odgm_storage::composite::DiskSpaceState;

use crate::health::snapshot::NodeSnapshot;
use crate::member::system::SYSTEM_GROUP;
use crate::reports::readiness::Readiness;

/// Only the nodes that are ready and have space count. A node knows the voters of its own replicas, so the lowest figure
/// of all nodes is that of the cluster.
pub(super) fn tolerated_failures(node: &NodeSnapshot) -> usize {
    let is_sound = |other: &NodeId| match *other == node.node {
        true => node.readiness == Readiness::Ready && node.disk.state() == DiskSpaceState::Ample,
        false => {
            node.peers.contains_key(other)
                && node.reports.ready(*other) == Some(true)
                && DiskReport::of(*other, &node.reports) == DiskReport::default()
        }
    };
    let sound: Vec<NodeId> =
        node.records.nodes.keys().copied().filter(|it| is_sound(it) && !node.stalled.contains(it)).collect();
    let spare = |group: GroupId, kind, placed: &[ReplicaRecord]| {
        let voters = node.replica(group).filter(|_| kind == Replication::Raft).map(|replica| &replica.voters);
        let nodes: Vec<NodeId> = match voters {
            Some(voters) => voters.iter().map(|(_, voter)| *voter).collect(),
            None => placed.iter().map(|replica| replica.node).collect(),
        };
        let needed = if kind == Replication::Raft { nodes.len() / 2 + 1 } else { 1 };
        nodes.iter().filter(|it| sound.contains(it)).count().saturating_sub(needed)
    };
    let shards =
        node.records.shards().filter(|(_, collection, ..)| collection.spec.replication != Replication::None);
    let shards = shards
        .map(|(_, collection, _, shard)| spare(shard.group, collection.spec.replication, &shard.replicas));
    shards.fold(spare(SYSTEM_GROUP, Replication::Raft, &[]), usize::min)
}

/// Returns the collections that cannot lose a node, although the cluster is large enough for that.
pub(super) fn with_few_replicas(map: &ClusterMap) -> Vec<String> {
    let few = map.collections.iter().filter(|(_, it)| match it.record.spec.replication {
        Replication::Raft => it.record.replicas() < DEFAULT_REPLICAS,
        Replication::Mst | Replication::Eventual => it.record.replicas() == 1,
        Replication::None => false,
    });
    few.filter(|_| map.nodes.len() >= DEFAULT_REPLICAS as usize).map(|(name, _)| name.to_string()).collect()
}
