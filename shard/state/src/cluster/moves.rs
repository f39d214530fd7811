//! Transactions that move replicas between nodes: replacing, draining, adding or removing a node, and
//! changing the replica count of a collection.
//!
//! They change the placement in the records. The leader of each shard then changes its membership step by
//! step, adding before removing. Like those in [`transaction`](super::transaction), each transaction checks
//! the revisions of the records that it was computed from. All of them write the counters, so two
//! transactions computed from the same set of nodes cannot both commit.

use crate::cluster::error::Refused;
use crate::cluster::formats;
use crate::cluster::map::ClusterMap;
use crate::cluster::program::Program;
use crate::cluster::rearrangement::{Rearrangement, is_divergent};
use crate::cluster::records::{self, txn};
pub use crate::cluster::votes::PlacementLimits;
use odgm_shard_protocol::object::{CollectionName, GroupId, NodeId};

use crate::cluster::votes::SYSTEM;
use crate::cluster::{CollectionSpec, NodeRecord, ReplicaRecord, Replication};
use crate::state::{Operation, Step};

/// Replaces a node with a new node, assigning new replica ids. Also returns the new node's record.
///
/// # Errors
/// Fails if the old node is unknown or the new node is already a member.
pub fn replace_node(
    map: &ClusterMap,
    old: &str,
    new: NodeId,
    new_name: &str,
    zone: &str,
) -> Result<(Operation, NodeRecord), Refused> {
    let counters = map.counters.as_ref().ok_or(Refused::NotBootstrapped)?;
    let old = map.node_named(old).ok_or_else(|| Refused::NotFound(format!("node {old}")))?;
    if map.nodes.contains_key(&new) {
        return Err(Refused::Invalid(format!("node {new_name} is already a member")));
    }
    if map.nodes.values().any(|node| node.record.name == new_name && node.record.id != old.id) {
        return Err(Refused::Exists(format!("a node named {new_name}")));
    }
    let mut next = formats::remember(map, &counters.record);
    let record = NodeRecord {
        id: new,
        name: new_name.to_owned(),
        zone: zone.to_owned(),
        system_replica: next.replica(),
        drained: false,
        program: Program::default(),
    };
    let mut checks = vec![records::unchanged(records::counters_key(), Some(counters.revision))];
    let mut then = Vec::new();
    for (name, collection) in &map.collections {
        let mut moved = collection.record.clone();
        moved.end_repartition();
        if moved.shards.iter().any(|shard| shard.nodes().eq([old.id])) {
            // That partition may start empty, so the copies of the collection must not be replaced.
            let origin = records::replica_incarnation(moved.incarnation_bytes(), record.system_replica);
            moved.origin = Some(records::hexadecimal(origin));
        }
        for replica in moved.shards.iter_mut().flat_map(|shard| &mut shard.replicas) {
            if replica.node == old.id {
                *replica = ReplicaRecord { replica: next.replica(), node: new };
            }
        }
        if is_divergent(moved.spec.replication) {
            // The new replica is empty, so the other replicas serve first.
            moved
                .shards
                .iter_mut()
                .for_each(|shard| shard.replicas.sort_by_key(|replica| replica.node == new));
        }
        if moved != collection.record {
            checks.push(records::unchanged(records::collection_key(name), Some(collection.revision)));
            then.push(records::put(records::collection_key(name), &moved));
        }
    }
    then.push(records::put(records::counters_key(), &next));
    then.push(Step::Delete { key: records::node_key(old.id) });
    then.push(records::put(records::node_key(new), &record));
    Ok((txn(checks, then), record))
}

/// Checks whether a node may be replaced now. A lost node may always be replaced, unless a group still needs
/// the vote of another node that is leaving. Data held only by the old node is lost unless that node returns.
///
/// # Errors
/// Fails if a group would lose its majority once the node stops.
pub fn may_replace(map: &ClusterMap, old: &str, limits: &PlacementLimits<'_>) -> Result<(), Refused> {
    let old = map.node_named(old).ok_or_else(|| Refused::NotFound(format!("node {old}")))?;
    may_leave(map, old.id, limits)
}

fn may_leave(map: &ClusterMap, node: NodeId, limits: &PlacementLimits<'_>) -> Result<(), Refused> {
    limits.may_leave(map, "the cluster's records", SYSTEM, node)?;
    for (name, collection, partition, shard) in map.shards() {
        let what = format!("partition {partition} of {name}");
        match collection.spec.replication {
            Replication::Raft => limits.may_leave(map, &what, shard.group, node)?,
            Replication::Mst | Replication::Eventual => {
                limits.may_leave_divergent(map, &what, shard, node)?
            }
            Replication::None => {}
        }
    }
    Ok(())
}

/// Keeps a node's existing replica of a group instead of the new replica that the records place there. This
/// happens when the node was chosen again before its old replica had left. Returns `None` if there is nothing
/// to change.
pub fn keep_replica(map: &ClusterMap, group: GroupId, kept: ReplicaRecord) -> Option<Operation> {
    map.collections.iter().find_map(|(name, collection)| {
        let mut record = collection.record.clone();
        let replicas = record
            .shards
            .iter_mut()
            .filter(|shard| shard.group == group)
            .flat_map(|shard| &mut shard.replicas);
        *replicas.into_iter().find(|replica| replica.node == kept.node && **replica != kept)? = kept;
        Some(records::replace(name, collection.revision, &record))
    })
}

/// Drains a node, so that it holds and serves only replicas that no other node can take, or returns the node
/// to service.
///
/// # Errors
/// Fails if no node has this name or a replica cannot move now.
pub fn drain_node(
    map: &ClusterMap,
    name: &str,
    drained: bool,
    limits: &PlacementLimits<'_>,
) -> Result<Operation, Refused> {
    let node = map.node_named(name).ok_or_else(|| Refused::NotFound(format!("node {name}")))?;
    let node = NodeRecord { drained, ..node.clone() };
    let mut nodes = map.node_records();
    nodes.iter_mut().filter(|other| other.id == node.id).for_each(|other| other.clone_from(&node));
    let step = records::put(records::node_key(node.id), &node);
    Rearrangement::new(map, nodes)?.operation(vec![step], limits)
}

/// Adds a new node to the cluster and assigns it a share of the replicas.
///
/// # Errors
/// Fails if the node is already a member, its name is taken, or a replica cannot move now.
pub fn add_node(
    map: &ClusterMap,
    new: NodeId,
    name: &str,
    zone: &str,
    limits: &PlacementLimits<'_>,
) -> Result<Operation, Refused> {
    if map.nodes.contains_key(&new) || map.node_named(name).is_some() {
        return Err(Refused::Exists(format!("node {name}")));
    }
    let mut next = formats::remember(map, &map.counters.as_ref().ok_or(Refused::NotBootstrapped)?.record);
    let (name, zone) = (name.to_owned(), zone.to_owned());
    let node = NodeRecord {
        id: new,
        name,
        zone,
        system_replica: next.replica(),
        drained: false,
        program: Program::default(),
    };
    let step = records::put(records::node_key(new), &node);
    let nodes = map.node_records().into_iter().chain([node]).collect();
    let mut rearrangement = Rearrangement::new(map, nodes)?;
    rearrangement.next = next;
    rearrangement.operation(vec![step], limits)
}

/// Removes a node permanently; its replicas move to the other nodes.
///
/// # Errors
/// Fails if no node has this name, too few nodes would remain, or the node holds the only copy of some data.
pub fn remove_node(map: &ClusterMap, name: &str, limits: &PlacementLimits<'_>) -> Result<Operation, Refused> {
    let node = map.node_named(name).ok_or_else(|| Refused::NotFound(format!("node {name}")))?;
    let nodes: Vec<NodeRecord> = map.node_records().into_iter().filter(|other| other.id != node.id).collect();
    if nodes.is_empty() {
        return Err(Refused::Invalid(format!("{name} is the only node")));
    }
    let left: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
    limits.has_majority("the cluster's records", &left)?;
    may_leave(map, node.id, limits)?;
    Rearrangement::new(map, nodes)?.operation(vec![Step::Delete { key: records::node_key(node.id) }], limits)
}

/// Changes the replica count of a collection to that of its new spec.
pub(super) fn resize_collection(
    map: &ClusterMap,
    name: &CollectionName,
    spec: CollectionSpec,
    limits: &PlacementLimits<'_>,
) -> Result<Operation, Refused> {
    let mut settling = Rearrangement::new(map, map.node_records())?;
    settling.resized = Some((name, spec));
    settling.operation(Vec::new(), limits)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::transaction::create_collection;
    use crate::cluster::transaction::tests::{apply, map, spec};
    use crate::cluster::votes::tests::seen;
    use std::collections::BTreeSet;

    #[test]
    fn a_replaced_node_keeps_no_replica() {
        let mut map = map(3);
        let create = create_collection(&map, &spec("a", 4, 3), [7; 16], 256).unwrap();
        apply(&mut map, create);
        let (replace, record) = replace_node(&map, "n2", NodeId(9), "other", "z").unwrap();
        apply(&mut map, replace);
        assert_eq!((map.replicas_on(NodeId(2000)), map.replicas_on(NodeId(9))), (0, 4));
        assert_eq!(map.node_named("other"), Some(&record));
        assert!(map.node_named("n2").is_none());
    }

    fn with(map: &mut ClusterMap, name: &str, partitions: u32, replicas: u32) {
        let create = create_collection(map, &spec(name, partitions, replicas), [7; 16], 256).unwrap();
        apply(map, create);
    }

    fn present(nodes: impl IntoIterator<Item = u64>) -> BTreeSet<NodeId> {
        nodes.into_iter().map(|n| NodeId(n * 1000)).collect()
    }

    fn nodes_of(map: &ClusterMap) -> Vec<BTreeSet<NodeId>> {
        map.shards().map(|(.., shard)| shard.replicas.iter().map(|replica| replica.node).collect()).collect()
    }

    /// Returns the number of replicas that moved to another node.
    fn moved(before: &ClusterMap, after: &ClusterMap) -> usize {
        nodes_of(before)
            .iter()
            .zip(nodes_of(after))
            .map(|(before, after)| after.difference(before).count())
            .sum()
    }

    #[test]
    fn drained_node_keeps_unmovable_replicas_and_regains_its_share() {
        let (mut map, all) = (map(4), present(1..=4));
        with(&mut map, "a", 16, 3);
        with(&mut map, "b", 4, 4);
        let before = map.clone();
        let operation = drain_node(&map, "n2", true, &seen(&map, &all).limits()).unwrap();
        apply(&mut map, operation);
        assert_eq!(map.replicas_on(NodeId(2000)), 4);
        assert_eq!(moved(&before, &map), before.replicas_on(NodeId(2000)) - 4);
        assert!(map.shards().all(|(.., shard)| shard.replicas[0].node != NodeId(2000)));
        let operation = drain_node(&map, "n2", false, &seen(&map, &all).limits()).unwrap();
        apply(&mut map, operation);
        assert_eq!(map.replicas_on(NodeId(2000)), before.replicas_on(NodeId(2000)));
        assert!(matches!(
            drain_node(&map, "n9", true, &seen(&map, &all).limits()),
            Err(Refused::NotFound(_))
        ));
    }

    #[test]
    fn a_replica_that_had_not_left_is_wanted_again() {
        let (mut map, all) = (map(2), present(1..=2));
        with(&mut map, "a", 2, 1);
        let before = map.clone();
        let holder = nodes_of(&map)[0].first().copied().unwrap();
        let name = map.nodes[&holder].record.name.clone();
        for drained in [true, false] {
            let operation = drain_node(&map, &name, drained, &seen(&map, &all).limits()).unwrap();
            apply(&mut map, operation);
        }
        let (_, _, _, first) = before.shards().next().unwrap();
        let kept = first.replicas[0];
        assert_ne!(map.shards().next().unwrap().3.replicas[0], kept);
        let operation = keep_replica(&map, first.group, kept).unwrap();
        apply(&mut map, operation);
        assert_eq!(map.shards().next().unwrap().3.replicas, first.replicas);
        assert_eq!(keep_replica(&map, first.group, kept), None);
        let elsewhere = ReplicaRecord { node: NodeId(9), ..kept };
        assert_eq!(keep_replica(&map, first.group, elsewhere), None);
    }

    #[test]
    fn a_new_node_takes_its_share_and_moves_nothing_else() {
        let (mut map, all) = (map(3), present(1..=4));
        with(&mut map, "a", 64, 3);
        let before = map.clone();
        let operation = add_node(&map, NodeId(4000), "n4", "", &seen(&map, &all).limits()).unwrap();
        apply(&mut map, operation);
        let share = map.replicas_on(NodeId(4000));
        assert_eq!((share, moved(&before, &map)), (64 * 3 / 4, share));
        assert!(matches!(
            add_node(&map, NodeId(5000), "n4", "", &seen(&map, &all).limits()),
            Err(Refused::Exists(_))
        ));
    }

    #[test]
    fn node_leaves_when_it_is_no_longer_needed() {
        let (mut map, all) = (map(4), present(1..=4));
        with(&mut map, "a", 8, 3);
        let operation = remove_node(&map, "n1", &seen(&map, &all).limits()).unwrap();
        apply(&mut map, operation);
        assert_eq!((map.replicas_on(NodeId(1000)), map.nodes.len()), (0, 3));
        let refused = |map: &ClusterMap, present| {
            remove_node(map, "n2", &seen(map, present).limits()).unwrap_err().to_string()
        };
        assert!(refused(&map, &all).contains("reduce its replica count first"));
        with(&mut map, "b", 1, 1);
        let one = present([3]);
        assert!(refused(&map, &one).contains("of which 1 are present"));
        let without_its_only_replica = present((1..=4).filter(|n| nodes_of(&map)[8] != present([*n])));
        let holder = map.nodes.values().find(|node| !without_its_only_replica.contains(&node.record.id));
        let holder = holder.unwrap().record.name.clone();
        let dead = drain_node(&map, &holder, true, &seen(&map, &without_its_only_replica).limits());
        assert!(dead.unwrap_err().to_string().contains("of which 0 are present"));
        let alone = self::map(1);
        assert!(
            remove_node(&alone, "n1", &seen(&map, &all).limits())
                .unwrap_err()
                .to_string()
                .contains("only node")
        );
    }

    #[test]
    fn a_divergent_replica_leaves_only_when_another_stays_and_new_ones_serve_last() {
        let (mut map, all) = (map(3), present(1..=3));
        for (name, replicas) in [("one", 1), ("two", 2)] {
            let spec = CollectionSpec { replication: Replication::Mst, ..spec(name, 8, replicas) };
            let create = create_collection(&map, &spec, [7; 16], 256).unwrap();
            apply(&mut map, create);
        }
        let before = map.clone();
        let refused = remove_node(&map, "n1", &seen(&map, &all).limits()).unwrap_err();
        assert!(refused.to_string().contains("its only replica on this node"), "{refused}");
        let operation = drain_node(&map, "n1", true, &seen(&map, &all).limits()).unwrap();
        apply(&mut map, operation);
        assert_eq!(nodes_of(&map)[..8], nodes_of(&before)[..8]);
        assert!(moved(&before, &map) > 0);
        let first =
            |map: &ClusterMap| -> Vec<_> { map.shards().map(|(.., shard)| shard.replicas[0]).collect() };
        let had: Vec<_> = before.shards().map(|(.., shard)| shard.replicas.clone()).collect();
        assert!(first(&map).iter().zip(had).all(|(first, had)| had.contains(first)));
    }

    #[test]
    fn changing_the_replica_count_moves_no_replica() {
        let (mut map, all) = (map(3), present(1..=3));
        with(&mut map, "a", 8, 1);
        let name = CollectionName::parse("a").unwrap();
        for replicas in [3, 2] {
            let before = nodes_of(&map);
            let operation =
                resize_collection(&map, &name, spec("a", 8, replicas), &seen(&map, &all).limits()).unwrap();
            apply(&mut map, operation);
            for (before, after) in before.iter().zip(nodes_of(&map)) {
                assert_eq!(after.len(), replicas as usize);
                assert!(before.is_subset(&after) || after.is_subset(before));
            }
        }
        assert!(resize_collection(&map, &name, spec("a", 8, 4), &seen(&map, &all).limits()).is_err());
    }

    #[test]
    fn reducing_the_replica_count_keeps_replicas_on_available_nodes() {
        let (mut map, name) = (map(3), CollectionName::parse("a").unwrap());
        with(&mut map, "a", 8, 3);
        let without_one = present([1, 3]);
        let limits = seen(&map, &without_one);
        let operation = resize_collection(&map, &name, spec("a", 8, 1), &limits.limits()).unwrap();
        apply(&mut map, operation);
        assert!(nodes_of(&map).iter().all(|nodes| nodes.len() == 1 && nodes.is_subset(&without_one)));
    }
}
