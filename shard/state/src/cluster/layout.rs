//! Creates and places the shards of a new layout: that of a new collection, or of a repartition.

use odgm_shard_protocol::object::{CollectionName, Partition};

use super::balance::{self, Load};
use super::error::Refused;
use super::records::Counters;
use super::votes::check_replica_limit;
use super::{ClusterMap, ReplicaRecord, ShardRecord, placement};

/// Returns the shards, with ids from `next`.
///
/// # Errors
/// Fails if a node would hold too many replicas.
pub(super) fn place(
    map: &ClusterMap,
    name: &CollectionName,
    (partitions, replicas): (u32, usize),
    next: &mut Counters,
    replicas_per_node: usize,
) -> Result<Vec<ShardRecord>, Refused> {
    let nodes = map.node_records();
    // A repartition replaces the collection's shards.
    let staying = || map.shards().filter(|(of, ..)| *of != name).map(|(.., shard)| shard);
    let mut load = Load::of_all(staying().flat_map(ShardRecord::nodes));
    let mut shards: Vec<ShardRecord> = (0..partitions)
        .map(|partition| {
            let placed: Vec<ReplicaRecord> =
                placement::place(name, Partition(partition), &nodes, replicas, &[], &load)
                    .into_iter()
                    .map(|node| ReplicaRecord { replica: next.replica(), node })
                    .collect();
            placed.iter().for_each(|replica| load.add(replica.node));
            ShardRecord { group: next.group(), founders: placed.clone(), replicas: placed }
        })
        .collect();
    let serving = staying().chain(&shards).filter_map(ShardRecord::first);
    let mut serving = Load::of_all(serving);
    balance::even_serving(&mut shards, &mut serving, |id| {
        nodes.iter().any(|node| node.id == id && !node.drained)
    });
    for node in &nodes {
        let placed = shards.iter().flat_map(|shard| &shard.replicas);
        let more = placed.filter(|replica| replica.node == node.id).count();
        check_replica_limit(node, map.replicas_on(node.id) + more, replicas_per_node)?;
    }
    Ok(shards)
}
