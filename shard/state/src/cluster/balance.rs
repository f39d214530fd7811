//! Balancing: every node holds the same number of replicas, and is the first replica of the same number of
//! partitions. The first replica is the preferred server.
//!
//! Balanced means that the counts of any two nodes differ by at most one within each collection, and across
//! all collections as far as that allows. Only moves that improve the balance are made.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use odgm_shard_protocol::object::NodeId;

use crate::cluster::{NodeRecord, ShardRecord};

/// Maximum number of node pairs for which a chain through other nodes is searched when no direct move exists.
const MOST_CHAINS: usize = 8;

/// The number of replicas, or of partitions to serve, per node: in one collection and in total.
#[derive(Debug, Clone, Default)]
pub struct Load {
    collection: BTreeMap<NodeId, usize>,
    all: BTreeMap<NodeId, usize>,
}

impl Load {
    /// Counts the load of each node across all collections.
    pub(super) fn of_all(nodes: impl IntoIterator<Item = NodeId>) -> Self {
        let mut load = Load::default();
        nodes.into_iter().for_each(|node| load.add(node));
        load.collection.clear();
        load
    }

    /// Switches to another collection, whose load is given by `nodes`.
    pub(super) fn begin_collection(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        self.collection.clear();
        nodes.into_iter().for_each(|node| *self.collection.entry(node).or_default() += 1);
    }

    pub(super) fn add(&mut self, node: NodeId) {
        *self.collection.entry(node).or_default() += 1;
        *self.all.entry(node).or_default() += 1;
    }

    pub(super) fn remove(&mut self, node: NodeId) {
        for count in [self.collection.get_mut(&node), self.all.get_mut(&node)].into_iter().flatten() {
            *count = count.saturating_sub(1);
        }
    }

    /// Returns a key that sorts less loaded nodes first.
    pub(super) fn of(&self, node: NodeId) -> (usize, usize) {
        let count = |counts: &BTreeMap<NodeId, usize>| counts.get(&node).copied().unwrap_or(0);
        (count(&self.collection), count(&self.all))
    }

    /// Returns whether moving one unit of load from `from` to `to` improves the balance.
    fn gains(&self, from: NodeId, to: NodeId) -> bool {
        let ((from, all_from), (to, all_to)) = (self.of(from), self.of(to));
        from >= to + 2 || (from == to + 1 && all_from >= all_to + 2)
    }

    /// Returns every pair of nodes between which load should move, the most unbalanced first.
    fn uneven(&self, nodes: &[NodeId]) -> Vec<(NodeId, NodeId)> {
        let mut most = nodes.to_vec();
        most.sort_by_key(|node| std::cmp::Reverse(self.of(*node)));
        let pairs = most.iter().flat_map(|from| most.iter().rev().map(move |to| (*from, *to)));
        pairs.filter(|(from, to)| self.gains(*from, *to)).collect()
    }

    fn shift(&mut self, from: NodeId, to: NodeId) {
        self.remove(from);
        self.add(to);
    }
}

/// A move of one replica of a partition to another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Move {
    pub(super) partition: usize,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
}

/// Returns the moves that balance a collection's replicas: at most one per partition, and only moves that
/// `may` allows.
pub(super) fn even_out(
    shards: &[ShardRecord],
    nodes: &[NodeRecord],
    load: &mut Load,
    may: impl Fn(&Move) -> bool,
) -> Vec<Move> {
    let zones: BTreeMap<NodeId, &str> = nodes.iter().map(|node| (node.id, node.zone.as_str())).collect();
    let takes: Vec<NodeId> = nodes.iter().filter(|node| !node.drained).map(|node| node.id).collect();
    let holders: Vec<BTreeSet<NodeId>> =
        shards.iter().map(|shard| shard.replicas.iter().map(|replica| replica.node).collect()).collect();
    let keeps_zones = |change: &Move| {
        let before = &holders[change.partition];
        let after = before.iter().copied().filter(|node| *node != change.from).chain([change.to]);
        crowding(&zones, after) <= crowding(&zones, before.iter().copied())
    };
    let can_go = |change: &Move| {
        let holders = &holders[change.partition];
        holders.contains(&change.from) && !holders.contains(&change.to) && keeps_zones(change) && may(change)
    };
    let mut moves: Vec<Move> = Vec::new();
    let next = |load: &Load, moves: &[Move]| {
        let moved: BTreeSet<usize> = moves.iter().map(|change| change.partition).collect();
        let free: Vec<usize> = (0..shards.len()).filter(|partition| !moved.contains(partition)).collect();
        let uneven = load.uneven(&takes);
        let direct = uneven.iter().find_map(|(from, to)| {
            let mut changes =
                free.iter().map(|partition| Move { partition: *partition, from: *from, to: *to });
            changes.find(&can_go).map(|change| vec![change])
        });
        let chains = || uneven.iter().take(MOST_CHAINS);
        direct.or_else(|| chains().find_map(|(from, to)| chain(*from, *to, &takes, &free, can_go)))
    };
    while let Some(changes) = next(load, &moves) {
        changes.iter().for_each(|change| load.shift(change.from, change.to));
        moves.extend(changes);
    }
    moves
}

/// Returns the shortest chain of moves after which `from` holds one replica fewer and `to` one more. Used
/// when no partition can move directly between them.
fn chain(
    from: NodeId,
    to: NodeId,
    nodes: &[NodeId],
    partitions: &[usize],
    can_go: impl Fn(&Move) -> bool,
) -> Option<Vec<Move>> {
    let mut chains = BTreeMap::from([(from, Vec::new())]);
    let mut open = VecDeque::from([from]);
    while let Some(node) = open.pop_front().filter(|_| !chains.contains_key(&to)) {
        let so_far: Vec<Move> = chains.get(&node).cloned().unwrap_or_default();
        let is_free = |partition: &&usize| so_far.iter().all(|change| change.partition != **partition);
        for next in nodes {
            if chains.contains_key(next) {
                continue;
            }
            let moves = partitions.iter().filter(is_free).map(|partition| Move {
                partition: *partition,
                from: node,
                to: *next,
            });
            if let Some(change) = moves.into_iter().find(&can_go) {
                chains.insert(*next, so_far.iter().copied().chain([change]).collect());
                open.push_back(*next);
            }
        }
    }
    chains.remove(&to)
}

/// Returns the number of pairs of these nodes that share a zone. A node without a zone counts as its own zone.
pub(super) fn crowding(zones: &BTreeMap<NodeId, &str>, nodes: impl Iterator<Item = NodeId>) -> usize {
    let named: Vec<_> = nodes.filter_map(|node| zones.get(&node)).filter(|zone| !zone.is_empty()).collect();
    (0..named.len()).map(|at| named[..at].iter().filter(|zone| **zone == named[at]).count()).sum()
}

/// Reorders replicas so that the nodes serve equally many partitions of a collection. The first replica of a
/// partition is its preferred server. `load` counts the first replicas of all collections, including this
/// one; `may` selects the nodes that should serve.
pub(super) fn even_serving(shards: &mut [ShardRecord], load: &mut Load, may: impl Fn(NodeId) -> bool) {
    load.begin_collection(Vec::new());
    shards.iter().filter_map(|shard| shard.replicas.first()).for_each(|first| load.remove(first.node));
    for shard in shards.iter_mut() {
        if shard.replicas.first().is_some_and(|first| !may(first.node))
            && let Some(other) = shard.replicas.iter().position(|replica| may(replica.node))
        {
            shard.replicas.swap(0, other);
        }
        shard.replicas.first().into_iter().for_each(|first| load.add(first.node));
    }
    let nodes: BTreeSet<NodeId> =
        shards.iter().flat_map(|shard| &shard.replicas).map(|replica| replica.node).collect();
    let nodes: Vec<NodeId> = nodes.into_iter().filter(|node| may(*node)).collect();
    let next = |shards: &[ShardRecord], load: &Load| {
        load.uneven(&nodes)
            .into_iter()
            .find_map(|(from, to)| Some((from, to, leader_transfers(shards, from, to, &may)?)))
    };
    while let Some((from, to, leader_transfers)) = next(shards, load) {
        for (partition, replica) in leader_transfers {
            shards[partition].replicas.swap(0, replica);
        }
        load.shift(from, to);
    }
}

/// Returns the fewest leadership transfers, each a partition and its new leader, after which `from` serves
/// one partition fewer and `to` one more. They may pass through a third node, which gains one partition and
/// loses another.
fn leader_transfers(
    shards: &[ShardRecord],
    from: NodeId,
    to: NodeId,
    may: impl Fn(NodeId) -> bool,
) -> Option<Vec<(usize, usize)>> {
    let mut reached: BTreeMap<NodeId, Option<(NodeId, usize, usize)>> = BTreeMap::from([(from, None)]);
    let mut open = VecDeque::from([from]);
    while let Some(node) = open.pop_front().filter(|_| !reached.contains_key(&to)) {
        for (partition, shard) in shards.iter().enumerate() {
            if shard.replicas.first().is_none_or(|first| first.node != node) {
                continue;
            }
            for (index, replica) in shard.replicas.iter().enumerate().skip(1) {
                if may(replica.node) && !reached.contains_key(&replica.node) {
                    reached.insert(replica.node, Some((node, partition, index)));
                    open.push_back(replica.node);
                }
            }
        }
    }
    let (mut at, mut leader_transfers) = (to, Vec::new());
    while let Some((before, partition, index)) = reached.get(&at)? {
        leader_transfers.push((*partition, *index));
        at = *before;
    }
    Some(leader_transfers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::moves::{add_node, drain_node, remove_node};
    use crate::cluster::transaction::create_collection;
    use crate::cluster::transaction::tests::{apply, map, spec};
    use crate::cluster::votes::tests::seen;
    use crate::cluster::{ClusterMap, CollectionRecord};
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    /// Returns the largest differences between nodes in service, in replicas held and in partitions served.
    fn spread<'a>(map: &ClusterMap, shards: impl Iterator<Item = &'a ShardRecord>) -> (usize, usize) {
        let (mut holds, mut serves) = (BTreeMap::new(), BTreeMap::new());
        for shard in shards {
            shard.nodes().for_each(|node| *holds.entry(node).or_insert(0) += 1);
            *serves.entry(shard.nodes().next().unwrap()).or_insert(0) += 1;
        }
        let apart = |counts: &BTreeMap<NodeId, usize>| {
            let nodes = map.nodes.values().filter(|node| !node.record.drained).map(|node| node.record.id);
            let counts: Vec<usize> = nodes.map(|node| counts.get(&node).copied().unwrap_or(0)).collect();
            counts.iter().max().unwrap() - counts.iter().min().unwrap()
        };
        (apart(&holds), apart(&serves))
    }

    fn is_even(map: &ClusterMap) -> Result<(), TestCaseError> {
        for CollectionRecord { spec, shards, .. } in map.collections.values().map(|record| &record.record) {
            let (holds, serves) = spread(map, shards.iter());
            prop_assert!(holds <= 1 && serves <= 1, "{}: {holds} {serves} {shards:?}", spec.name);
        }
        let (holds, _) = spread(map, map.shards().map(|(.., shard)| shard));
        prop_assert!(holds <= 1, "all: {holds}");
        Ok(())
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 500, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn replicas_and_leaders_are_balanced_after_every_change(
            nodes in 3..6_u64,
            collections in proptest::collection::vec((1..20_u32, 1..4_u32), 1..4),
            changes in proptest::collection::vec(0..3_u8, 0..5),
        ) {
            let mut map = map(nodes);
            for (index, (partitions, replicas)) in collections.iter().enumerate() {
                let spec = spec(&format!("c{index}"), *partitions, *replicas);
                let create = create_collection(&map, &spec, [7; 16], 4096).unwrap();
                apply(&mut map, create);
                is_even(&map)?;
            }
            for (step, what) in (100..).zip(changes) {
                let present: BTreeSet<NodeId> = map.nodes.keys().copied().chain([NodeId(step)]).collect();
                let seen = seen(&map, &present);
                let last = map.node_records().last().unwrap().name.clone();
                let in_service = map.nodes.values().filter(|node| !node.record.drained).count();
                let operation = match what {
                    0 if in_service > 3 => drain_node(&map, &last, true, &seen.limits()),
                    1 if in_service > 3 => remove_node(&map, &last, &seen.limits()),
                    _ => add_node(&map, NodeId(step), &format!("m{step}"), "", &seen.limits()),
                };
                apply(&mut map, operation.unwrap());
                is_even(&map)?;
            }
        }
    }

    #[test]
    fn a_node_without_a_partition_in_common_gets_one_to_serve_through_a_third() {
        let shard = |nodes: &[u64]| {
            let replicas = nodes.iter().map(|id| crate::cluster::ReplicaRecord {
                replica: odgm_shard_protocol::object::ReplicaId(*id),
                node: NodeId(*id),
            });
            ShardRecord {
                group: odgm_shard_protocol::object::GroupId(1),
                founders: Vec::new(),
                replicas: replicas.collect(),
            }
        };
        let mut shards = [shard(&[1, 2]), shard(&[1, 2]), shard(&[2, 3])];
        let mut load = Load::of_all(shards.iter().filter_map(ShardRecord::first));
        even_serving(&mut shards, &mut load, |_| true);
        let serving: BTreeSet<_> = shards.iter().filter_map(ShardRecord::first).collect();
        assert_eq!(serving.len(), 3, "{shards:?}");
    }
}
