//! Placement: which nodes hold the replicas of a partition.
//!
//! Zones take priority: they take turns, so that each holds as few replicas as possible. Next come the nodes with
//! the fewest replicas. Ties are broken by rendezvous hashing (Thaler and Ravishankar, 1998): each node has a
//! score for each partition, and the highest scores win. Drained nodes come last.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use odgm_shard_protocol::object::{CollectionName, NodeId, Partition};

use crate::cluster::NodeRecord;
use crate::cluster::balance::Load;

fn score(collection: &CollectionName, partition: Partition, node: NodeId) -> u64 {
    let mut bytes = Vec::with_capacity(collection.as_str().len() + 12);
    bytes.extend_from_slice(collection.as_str().as_bytes());
    bytes.extend_from_slice(&partition.0.to_le_bytes());
    bytes.extend_from_slice(&node.0.to_le_bytes());
    // Two CRCs with different seeds are not uniform enough; a finalizer spreads them (splitmix64).
    let mut mixed = u64::from(crc32fast::hash(&bytes)) << 32
        | u64::from(crc32fast::hash(&[&bytes[..], b"odgm"].concat()));
    mixed ^= node.0;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Returns the nodes for a partition, best first: the requested number, or all nodes if there are fewer.
/// Nodes in `held` come first regardless of score, so that existing replicas need not move.
pub fn place(
    collection: &CollectionName,
    partition: Partition,
    nodes: &[NodeRecord],
    replicas: usize,
    held: &[NodeId],
    load: &Load,
) -> Vec<NodeId> {
    let mut ranked: Vec<&NodeRecord> = nodes.iter().collect();
    ranked.sort_by_key(|node| {
        let score = score(collection, partition, node.id);
        (node.drained, !held.contains(&node.id), load.of(node.id), Reverse((score, node.id)))
    });
    let (drained, mut ranked): (Vec<&NodeRecord>, Vec<&NodeRecord>) =
        ranked.into_iter().partition(|node| node.drained);
    take_turns(&mut ranked);
    ranked.into_iter().chain(drained).take(replicas).map(|node| node.id).collect()
}

/// Reorders nodes so that the zones take turns. A node without a zone is a zone of its own.
pub(super) fn take_turns(ranked: &mut Vec<&NodeRecord>) {
    let mut taken = BTreeMap::<&str, usize>::new();
    let mut turns = Vec::new();
    for node in ranked.drain(..) {
        let taken = taken.entry(&node.zone).or_default();
        turns.push((*taken, node));
        *taken += usize::from(!node.zone.is_empty());
    }
    turns.sort_by_key(|(turn, _)| *turn);
    ranked.extend(turns.into_iter().map(|(_, node)| node));
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use odgm_shard_protocol::object::ReplicaId;

    use super::*;
    use crate::cluster::program::Program;

    fn nodes(count: u64, zone: impl Fn(u64) -> String) -> Vec<NodeRecord> {
        (0..count)
            .map(|n| NodeRecord {
                id: NodeId(n.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
                name: format!("n{n}"),
                zone: zone(n),
                system_replica: ReplicaId(n),
                drained: false,
                program: Program::default(),
            })
            .collect()
    }

    fn users() -> CollectionName {
        CollectionName::parse("users").unwrap()
    }

    #[test]
    fn replicas_are_on_different_nodes() {
        let nodes = nodes(5, |_| String::new());
        for partition in 0..64 {
            let placed: BTreeSet<_> =
                place(&users(), Partition(partition), &nodes, 3, &[], &Load::default()).into_iter().collect();
            assert_eq!(placed.len(), 3);
        }
    }

    #[test]
    fn nodes_with_the_fewest_replicas_come_first() {
        let nodes = nodes(4, |_| String::new());
        let mut load = Load::default();
        for partition in 0..1000 {
            let placed = place(&users(), Partition(partition), &nodes, 3, &[], &load);
            placed.into_iter().for_each(|node| load.add(node));
        }
        assert!(nodes.iter().all(|node| load.of(node.id) == (750, 750)), "{load:?}");
    }

    #[test]
    fn a_lost_node_moves_only_its_own_share() {
        let all = nodes(5, |_| String::new());
        let without: Vec<_> = all[1..].to_vec();
        for partition in 0..200 {
            let before = place(&users(), Partition(partition), &all, 1, &[], &Load::default());
            if before[0] != all[0].id {
                assert_eq!(place(&users(), Partition(partition), &without, 1, &[], &Load::default()), before);
            }
        }
    }

    #[test]
    fn zones_take_precedence_over_scores() {
        let nodes = nodes(6, |n| format!("z{}", n % 3));
        for partition in 0..64 {
            let zones: BTreeSet<_> = place(&users(), Partition(partition), &nodes, 3, &[], &Load::default())
                .into_iter()
                .map(|id| nodes.iter().find(|node| node.id == id).unwrap().zone.clone())
                .collect();
            assert_eq!(zones.len(), 3);
        }
    }

    #[test]
    fn a_drained_node_comes_last_and_a_held_replica_stays() {
        let mut nodes = nodes(5, |n| if n < 4 { "a".into() } else { "b".into() });
        nodes[4].drained = true;
        for partition in 0..64 {
            let all = place(&users(), Partition(partition), &nodes, 5, &[], &Load::default());
            assert_eq!(all[4], nodes[4].id);
            let held = [all[3], all[2]];
            let kept = place(&users(), Partition(partition), &nodes, 2, &held, &Load::default());
            assert_eq!(BTreeSet::from_iter(kept), BTreeSet::from(held));
        }
    }
}
