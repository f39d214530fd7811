//! Keeps replicas and the voters of the system shard spread over zones, and finds the zones that a shard depends on.

use std::collections::{BTreeMap, BTreeSet};

use odgm_shard_protocol::object::NodeId;

use super::balance::{Load, crowding};
use super::error::Refused;
use super::placement::{place, take_turns};
use super::rearrangement::Rearrangement;
use super::votes::PlacementLimits;
use super::{ClusterMap, NodeRecord, ReplicaRecord, Replication};
use crate::state::Operation;

/// Maximum number of voters in the system shard. The replicas on the other nodes are learners.
pub const SYSTEM_VOTERS: usize = 5;

/// Returns the voters that the system shard should have. Its `leader` and its present `voters` stay as far as the
/// zones allow, and no absent node gains a vote.
pub fn system_voters(
    map: &ClusterMap,
    leader: NodeId,
    voters: &[NodeId],
    is_present: impl Fn(&NodeId) -> bool,
) -> Vec<ReplicaRecord> {
    let mut nodes: Vec<&NodeRecord> = map.nodes.values().map(|node| &node.record).collect();
    // A new member has no recorded program until it has replied once.
    let needs_vote = |node: &&NodeRecord| {
        !node.program.runs_without_a_vote() && (!node.program.is_unknown() || voters.contains(&node.id))
    };
    if nodes.len() > SYSTEM_VOTERS && !nodes.iter().any(needs_vote) {
        nodes
            .retain(|node| voters.contains(&node.id) || (is_present(&node.id) && !node.program.is_unknown()));
        nodes.sort_by_key(|node| {
            (
                node.id != leader,
                node.drained,
                !voters.contains(&node.id),
                !is_present(&node.id),
                node.system_replica,
            )
        });
        take_turns(&mut nodes);
        nodes.truncate(SYSTEM_VOTERS);
    }
    nodes.iter().map(|node| ReplicaRecord { replica: node.system_replica, node: node.id }).collect()
}

/// Returns whether moving replicas would spread a shard better. A repartition is not interrupted for that.
pub fn can_spread(map: &ClusterMap) -> bool {
    let (zones, nodes) = (zones(map), map.node_records());
    map.collections.values().all(|collection| collection.record.repartitioning().is_none())
        && map.shards().any(|(name, _, partition, shard)| {
            let (held, now) = (Vec::from_iter(shard.nodes()), crowding(&zones, shard.nodes()));
            now > 0
                && crowding(
                    &zones,
                    place(name, partition, &nodes, held.len(), &held, &Load::default()).into_iter(),
                ) < now
        })
}

/// Returns the transaction that spreads the replicas, or `None` if that is not possible or a node is absent.
///
/// # Errors
/// Fails if a replica cannot move now.
pub fn spread(map: &ClusterMap, limits: &PlacementLimits<'_>) -> Result<Option<Operation>, Refused> {
    if !can_spread(map) || !map.nodes.keys().all(|node| limits.present.contains(node)) {
        return Ok(None);
    }
    Rearrangement::new(map, map.node_records())?.operation(Vec::new(), limits).map(Some)
}

/// Returns the shards that the loss of each zone would stop, although they survive the loss of any one node. Empty
/// unless the cluster has several zones.
pub fn critical<'a>(map: &'a ClusterMap, system_voters: &[NodeId]) -> BTreeMap<&'a str, Vec<String>> {
    let (zones, mut critical) = (zones(map), BTreeMap::<_, Vec<_>>::new());
    let names: BTreeSet<&str> = zones.values().copied().collect();
    if names.len() < 2 {
        return critical;
    }
    let mut check = |shard: &dyn Fn() -> String, kind: Replication, nodes: &[NodeId]| {
        let needed = if kind == Replication::Raft { nodes.len() / 2 + 1 } else { 1 };
        for zone in names.iter().filter(|zone| !zone.is_empty() && nodes.len() > needed) {
            if nodes.iter().filter(|node| zones.get(node) != Some(zone)).count() < needed {
                critical.entry(*zone).or_default().push(shard());
            }
        }
    };
    check(&|| "@system/0".to_owned(), Replication::Raft, system_voters);
    for (name, collection, partition, shard) in map.shards() {
        check(&|| format!("{name}/{partition}"), collection.spec.replication, &Vec::from_iter(shard.nodes()));
    }
    critical
}

fn zones(map: &ClusterMap) -> BTreeMap<NodeId, &str> {
    map.nodes.iter().map(|(id, node)| (*id, node.record.zone.as_str())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::program::Program;
    use crate::cluster::transaction::create_collection;
    use crate::cluster::transaction::tests::{apply, map, spec};
    use crate::cluster::votes::tests::seen;

    /// Creates a collection, and then gives each node the zone named by one letter.
    fn zoned(zones: &str, replicas: u32) -> ClusterMap {
        let mut map = map(zones.len() as u64);
        let create = create_collection(&map, &spec("a", 32, replicas), [7; 16], 256).unwrap();
        apply(&mut map, create);
        for (node, zone) in map.nodes.values_mut().zip(zones.chars()) {
            (node.record.zone, node.record.program) = (zone.to_string(), Program::this());
        }
        map
    }

    fn nodes(numbers: &[u64]) -> Vec<NodeId> {
        numbers.iter().map(|number| NodeId(number * 1000)).collect()
    }

    #[test]
    fn zones_that_are_set_later_move_replicas_once() {
        for (zones, replicas) in [("aabc", 3), ("aaabbbccc", 3), ("aaabbbccc", 5), ("aaaabbc", 5)] {
            let mut map = zoned(zones, replicas);
            assert!(!critical(&map, &[]).is_empty(), "{zones}");
            let all: BTreeSet<_> = map.nodes.keys().copied().collect();
            assert!(
                spread(&map, &seen(&map, &all.iter().copied().skip(1).collect()).limits()).unwrap().is_none()
            );
            let operation = spread(&map, &seen(&map, &all).limits()).unwrap().unwrap();
            apply(&mut map, operation);
            assert!(critical(&map, &[]).is_empty() && !can_spread(&map), "{zones}");
        }
    }

    #[test]
    fn a_zone_that_no_placement_can_spare_is_named() {
        let map = zoned("aab", 3);
        assert!(!can_spread(&map));
        assert_eq!(
            Vec::from_iter(
                critical(&map, &nodes(&[1, 2, 3])).iter().map(|(zone, shards)| (*zone, shards.len()))
            ),
            [("a", 33)]
        );
        assert!(critical(&zoned("aaa", 3), &[]).is_empty());
    }

    #[test]
    fn five_voters_span_the_zones_and_stay_while_a_zone_is_down() {
        let mut map = zoned("aaabbbccc", 3);
        let choose = |map: &ClusterMap, leader: u64, voters: &[u64], absent: &[u64]| {
            let chosen = system_voters(map, NodeId(leader * 1000), &nodes(voters), |node| {
                !nodes(absent).contains(node)
            });
            Vec::from_iter(chosen.iter().map(|voter| voter.node.0 / 1000).collect::<BTreeSet<_>>())
        };
        assert_eq!(choose(&map, 3, &[1, 2, 3, 4, 5], &[7]), [1, 3, 4, 5, 8]);
        assert_eq!(choose(&map, 8, &[1, 3, 4, 5, 8], &[1, 2, 3]), [1, 3, 4, 5, 8]);
        map.nodes.get_mut(&NodeId(9000)).unwrap().record.program.version = "0.2.0".to_owned();
        assert_eq!(choose(&map, 3, &[1, 3, 4, 5, 8], &[]).len(), 9);
    }
}
