//! The nodes whose `mst` or `eventual` replicas have left the placement, and may still have writes that no other has.
//!
//! Such a replica passes its entries on before it stops, but a node that is cut off does not learn that it should. The
//! record of the collection therefore lists the node until that confirms.

use std::collections::BTreeSet;

use odgm_shard_protocol::object::{CollectionName, NodeId};

use super::program::DIVERGENT_HAND_OVER;
use super::records::{self, txn};
use super::{ClusterMap, CollectionRecord, NodeRecord};
use crate::state::Operation;

/// Lists the `members` that lose a replica in a change of the placement of a divergent collection.
pub(super) fn note(before: &CollectionRecord, after: &mut CollectionRecord, members: &[NodeRecord]) {
    let shards = before.shards.iter().zip(&after.shards);
    let left =
        shards.flat_map(|(before, after)| before.replicas.iter().filter(|it| !after.replicas.contains(it)));
    after.former_nodes.extend(left.map(|replica| replica.node));
    after.former_nodes.retain(|node| members.iter().any(|member| member.id == *node));
}

/// Returns the members that have yet to confirm. Earlier versions never do, and are not awaited.
pub fn awaited(map: &ClusterMap, collection: &CollectionRecord) -> BTreeSet<NodeId> {
    let members = collection.former_nodes.iter().filter_map(|node| Some(&map.nodes.get(node)?.record));
    members.filter(|node| node.program.reads() >= DIVERGENT_HAND_OVER).map(|node| node.id).collect()
}

/// Records that a node has no replica of these collections outside their placement, as of the revision that it has `seen`.
/// Returns `None` if there is nothing to change.
pub fn confirm(map: &ClusterMap, node: NodeId, names: &[CollectionName], seen: u64) -> Option<Operation> {
    let (mut checks, mut then) = (Vec::new(), Vec::new());
    for (name, collection) in map.collections.iter().filter(|(name, _)| names.contains(name)) {
        let mut record = collection.record.clone();
        if collection.revision <= seen && record.former_nodes.remove(&node) {
            checks.push(records::unchanged(records::collection_key(name), Some(collection.revision)));
            then.push(records::put(records::collection_key(name), &record));
        }
    }
    (!then.is_empty()).then(|| txn(checks, then))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::moves::{drain_node, remove_node};
    use crate::cluster::program::Program;
    use crate::cluster::transaction::create_collection;
    use crate::cluster::transaction::tests::{apply, map, spec};
    use crate::cluster::votes::tests::seen;
    use crate::cluster::{CollectionSpec, Replication};

    #[test]
    fn a_drained_node_is_awaited_until_it_confirms_the_present_placement_or_is_removed() {
        let (mut map, node) = (map(4), NodeId(2000));
        let all = map.nodes.keys().copied().collect();
        for (name, replication) in [("mst", Replication::Mst), ("raft", Replication::Raft)] {
            let spec = CollectionSpec { replication, ..spec(name, 4, 3) };
            let create = create_collection(&map, &spec, [7; 16], 256).unwrap();
            apply(&mut map, create);
        }
        let drain = drain_node(&map, "n2", true, &seen(&map, &all).limits()).unwrap();
        apply(&mut map, drain);
        let names = Vec::from_iter(map.collections.keys().cloned());
        let waits = |map: &ClusterMap| {
            Vec::from_iter(map.collections.values().map(|it| awaited(map, &it.record).contains(&node)))
        };
        assert_eq!(waits(&map), [false, false], "an earlier version");
        map.nodes.get_mut(&node).unwrap().record.program = Program::this();
        assert_eq!(waits(&map), [true, false]);

        let mut removed = map.clone();
        apply(&mut removed, remove_node(&map, "n2", &seen(&map, &all).limits()).unwrap());
        assert!(!removed.collections[&names[0]].record.former_nodes.contains(&node));

        let revision = map.collections[&names[0]].revision;
        assert_eq!(confirm(&map, node, &names, revision - 1), None);
        assert_eq!(confirm(&map, node, &names[1..], revision), None);
        let confirmed = confirm(&map, node, &names, revision).unwrap();
        apply(&mut map, confirmed);
        assert_eq!((waits(&map), confirm(&map, node, &names, u64::MAX)), (vec![false, false], None));
    }
}
