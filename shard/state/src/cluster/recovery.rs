//! The records of a cluster that continues from one surviving node, and their return to normal.
//!
//! The lost nodes are removed. A collection cannot have more replicas than there are nodes, so the replica count
//! of each replicated collection is left open: it then grows with each node that joins, up to the default.

use std::collections::BTreeMap;

use odgm_shard_protocol::object::{GroupId, NodeId, ReplicaId};

use super::error::Refused;
use super::records::{self, txn};
use super::{ClusterMap, CollectionRecord, NodeRecord, ReplicaRecord, ShardRecord, formats};
use crate::state::{Operation, Step};

/// The number of replicas that a collection without a replica count reaches.
pub const DEFAULT_REPLICAS: u32 = 3;

/// Makes a node the only member of the cluster, under the id `new`. `kept` are its replicas. Every other
/// partition becomes a new, empty group. Every collection gets a new incarnation.
///
/// # Errors
/// Fails if the cluster is not bootstrapped.
pub fn keep_only(
    map: &ClusterMap,
    (survivor, new): (&NodeRecord, NodeId),
    kept: &BTreeMap<GroupId, ReplicaId>,
    mut incarnation: impl FnMut() -> [u8; 16],
) -> Result<Operation, Refused> {
    let counters = map.counters.as_ref().ok_or(Refused::NotBootstrapped)?;
    let mut next = formats::remember(map, &counters.record);
    // A replica may have been created from records whose log entry this node lost.
    next.next_replica = kept.values().map(|replica| replica.0 + 1).fold(next.next_replica, u64::max);
    let mut then: Vec<Step> =
        map.nodes.keys().map(|id| Step::Delete { key: records::node_key(*id) }).collect();
    then.push(records::put(
        records::node_key(new),
        &NodeRecord { id: new, drained: false, ..survivor.clone() },
    ));
    for (name, collection) in &map.collections {
        let mut record = collection.record.clone();
        record.renew(incarnation());
        // A partition may have been closed for a repartition that these records do not know of.
        record.repartition.get_or_insert_default();
        record.spec.replicas = record.spec.replicas.filter(|replicas| *replicas == 1);
        for shard in &mut record.shards {
            *shard = match kept.get(&shard.group) {
                Some(&replica) => ShardRecord {
                    group: shard.group,
                    founders: Vec::new(),
                    replicas: vec![ReplicaRecord { replica, node: new }],
                },
                None => {
                    let replicas = vec![ReplicaRecord { replica: next.replica(), node: new }];
                    ShardRecord { group: next.group(), founders: replicas.clone(), replicas }
                }
            };
        }
        then.push(records::put(records::collection_key(name), &record));
    }
    then.push(records::put(records::counters_key(), &next));
    Ok(txn(vec![records::unchanged(records::counters_key(), Some(counters.revision))], then))
}

/// Fixes the replica count of the collections that have grown to [`DEFAULT_REPLICAS`], so that the removal of a
/// node does not silently reduce it. Returns `None` if there are none.
pub fn fix_replica_counts(map: &ClusterMap) -> Option<Operation> {
    let has_grown = |record: &CollectionRecord| {
        record.spec.replicas.is_none()
            && record.shards.iter().all(|shard| shard.replicas.len() == DEFAULT_REPLICAS as usize)
    };
    let (mut checks, mut then) = (Vec::new(), Vec::new());
    for (name, collection) in map.collections.iter().filter(|(_, collection)| has_grown(&collection.record)) {
        let mut record = collection.record.clone();
        record.spec.replicas = Some(DEFAULT_REPLICAS);
        checks.push(records::unchanged(records::collection_key(name), Some(collection.revision)));
        then.push(records::put(records::collection_key(name), &record));
    }
    (!then.is_empty()).then(|| txn(checks, then))
}
