//! Recomputes the placement of all replicas after a change to the nodes or to a collection's replica count.

use odgm_shard_protocol::object::{CollectionName, NodeId, Partition};

use crate::cluster::balance::{self, Load, Move};
use crate::cluster::error::Refused;
use crate::cluster::former;
use crate::cluster::map::ClusterMap;
use crate::cluster::placement::place;
use crate::cluster::records::{self, Counters, txn};
use crate::cluster::repartition::{self, Phase};
use crate::cluster::votes::{PlacementLimits, check_replica_limit};
use crate::cluster::{CollectionRecord, CollectionSpec, NodeRecord, ReplicaRecord, Replication, ShardRecord};
use crate::state::{Operation, Step};

/// Places all replicas on the members that remain after the change. A replica moves only if it must, or to
/// balance the load of the nodes.
pub(super) struct Rearrangement<'a> {
    map: &'a ClusterMap,
    /// The members after the change.
    nodes: Vec<NodeRecord>,
    /// The collection whose spec changes, with the new spec.
    pub(super) resized: Option<(&'a CollectionName, CollectionSpec)>,
    pub(super) next: Counters,
    /// The number of replicas assigned to each node.
    load: Load,
}

impl<'a> Rearrangement<'a> {
    pub(super) fn new(map: &'a ClusterMap, nodes: Vec<NodeRecord>) -> Result<Self, Refused> {
        let next = map.counters.as_ref().ok_or(Refused::NotBootstrapped)?.record.clone();
        let load = Load::of_all(map.shards().flat_map(|(.., shard)| shard.nodes()));
        Ok(Rearrangement { map, nodes, resized: None, next, load })
    }

    /// Returns the transaction that updates the nodes and every collection whose replicas move.
    pub(super) fn operation(
        mut self,
        mut then: Vec<Step>,
        limits: &PlacementLimits<'_>,
    ) -> Result<Operation, Refused> {
        let counters = self.map.counters.as_ref().ok_or(Refused::NotBootstrapped)?;
        let mut checks = vec![records::unchanged(records::counters_key(), Some(counters.revision))];
        let mut settled = self.map.clone();
        for (name, collection) in &mut settled.collections {
            let before = &self.map.collections[name].record;
            self.load.begin_collection(before.shards.iter().flat_map(ShardRecord::nodes));
            collection.record = self.collection(name, before, limits)?;
            // The new partitions were placed for the earlier nodes and replica count.
            if self.resized.as_ref().is_none_or(|(resized, _)| *resized == name) {
                if before.repartitioning().is_some_and(|running| running.phase >= Phase::Switched) {
                    return Err(repartition::switching(name));
                }
                collection.record.end_repartition();
            }
        }
        // Moves in one collection can unbalance the overall load, so that another collection must move again.
        let mut is_even = self.resized.is_some();
        while !is_even {
            is_even = true;
            for (name, collection) in &mut settled.collections {
                let before = &self.map.collections[name].record;
                is_even &= !self.even_out(before, &mut collection.record, limits);
            }
        }
        self.even_serving(&mut settled);
        for (name, collection) in &mut settled.collections {
            if is_divergent(collection.record.spec.replication) {
                former::note(&self.map.collections[name].record, &mut collection.record, &self.nodes);
            }
            if collection.record != self.map.collections[name].record {
                checks.push(records::unchanged(records::collection_key(name), Some(collection.revision)));
                then.push(records::put(records::collection_key(name), &collection.record));
            }
        }
        for node in &self.nodes {
            let replicas = settled.replicas_on(node.id);
            if replicas > self.map.replicas_on(node.id) {
                check_replica_limit(node, replicas, limits.replicas_per_node)?;
            }
        }
        then.push(records::put(records::counters_key(), &self.next));
        Ok(txn(checks, then))
    }

    /// Moves replicas from more loaded to less loaded nodes, for partitions that can change now. Returns
    /// `false` if no replica moved.
    fn even_out(
        &mut self,
        before: &CollectionRecord,
        after: &mut CollectionRecord,
        limits: &PlacementLimits<'_>,
    ) -> bool {
        self.load.begin_collection(after.shards.iter().flat_map(ShardRecord::nodes));
        let (map, kind) = (self.map, after.spec.replication);
        let is_free = |(before, after): (&ShardRecord, &ShardRecord)| {
            before == after
                && match kind {
                    Replication::Raft => limits.can_change(map, "", after.group).is_ok(),
                    Replication::Mst | Replication::Eventual => after.replicas.len() > 1,
                    Replication::None => false,
                }
        };
        let free: Vec<bool> = before.shards.iter().zip(&after.shards).map(is_free).collect();
        let may = |change: &Move| {
            let staying = after.shards[change.partition].nodes().filter(|node| *node != change.from);
            let nodes: Vec<NodeId> = staying.chain([change.to]).collect();
            // A replica newly placed by this change can be placed elsewhere at no cost.
            let is_new = before.shards[change.partition].nodes().all(|node| node != change.from);
            (is_new || free[change.partition])
                && limits.present.contains(&change.to)
                && (kind != Replication::Raft || limits.has_majority("", &nodes).is_ok())
        };
        let moves = balance::even_out(&after.shards, &self.nodes, &mut self.load, may);
        for change in &moves {
            let had = before.shards[change.partition].replicas.iter().find(|had| had.node == change.to);
            let added = had
                .copied()
                .unwrap_or_else(|| ReplicaRecord { replica: self.next.replica(), node: change.to });
            let replicas = &mut after.shards[change.partition].replicas;
            replicas.retain(|replica| replica.node != change.from);
            replicas.push(added);
        }
        !moves.is_empty()
    }

    /// Orders the replicas of Raft groups to balance leadership, with drained nodes last. For divergent
    /// kinds, the existing replicas serve first.
    fn even_serving(&self, settled: &mut ClusterMap) {
        let serves = |id: NodeId| self.nodes.iter().any(|node| node.id == id && !node.drained);
        let mut load = Load::of_all(settled.shards().filter_map(|(.., shard)| shard.first()));
        for collection in settled.collections.values_mut() {
            if collection.record.spec.replication == Replication::Raft {
                balance::even_serving(&mut collection.record.shards, &mut load, serves);
            }
        }
    }

    fn collection(
        &mut self,
        name: &CollectionName,
        before: &CollectionRecord,
        limits: &PlacementLimits<'_>,
    ) -> Result<CollectionRecord, Refused> {
        let resized = self.resized.as_ref().filter(|(resized, _)| *resized == name);
        let spec = resized.map_or_else(|| before.spec.clone(), |(_, spec)| spec.clone());
        if spec.replication == Replication::None {
            return self.only_copy(name, before);
        }
        let replicas = spec.replicas_on(self.nodes.len()).map_err(|refused| {
            let advice = match resized {
                Some(_) => "add nodes first",
                None => {
                    "reduce its replica count first, replace the node, or add one with `odgm node undrain`"
                }
            };
            Refused::Invalid(format!("collection {name}: {refused}; {advice}"))
        })?;
        let mut shards = Vec::with_capacity(before.shards.len());
        for (partition, shard) in (0..).map(Partition).zip(&before.shards) {
            let mut settled = self.shard(name, partition, shard, replicas, limits);
            if is_divergent(spec.replication) {
                self.keep_one(name, partition, shard, &mut settled)?;
            }
            if spec.replication == Replication::Raft && settled != *shard {
                // The change needs a majority of the old replicas; later writes need a majority of the new
                // ones.
                let what = format!("partition {partition} of {name}");
                limits.can_change(self.map, &what, shard.group)?;
                let nodes: Vec<NodeId> = settled.replicas.iter().map(|replica| replica.node).collect();
                limits.has_majority(&what, &nodes)?;
            }
            shards.push(settled);
        }
        Ok(CollectionRecord { spec, shards, ..before.clone() })
    }

    /// An unreplicated partition cannot be moved, so a node that holds one cannot be removed.
    fn only_copy(
        &self,
        name: &CollectionName,
        record: &CollectionRecord,
    ) -> Result<CollectionRecord, Refused> {
        let replicas = record.shards.iter().flat_map(|shard| &shard.replicas);
        let mut lost = replicas.filter(|replica| self.nodes.iter().all(|node| node.id != replica.node));
        match lost.next() {
            None => Ok(record.clone()),
            Some(_) => Err(Refused::Invalid(format!(
                "collection {name} has its only copy on this node: export and delete the collection first"
            ))),
        }
    }

    /// A new divergent replica is empty until it has synchronized with another replica. One of the old
    /// replicas therefore stays, and the old replicas serve first; otherwise reads would not find existing
    /// keys.
    fn keep_one(
        &mut self,
        name: &CollectionName,
        partition: Partition,
        before: &ShardRecord,
        settled: &mut ShardRecord,
    ) -> Result<(), Refused> {
        if before.replicas.iter().all(|replica| !settled.replicas.contains(replica)) {
            let is_member = |replica: &&ReplicaRecord| self.nodes.iter().any(|node| node.id == replica.node);
            let kept = before.replicas.iter().find(is_member).ok_or_else(|| {
                Refused::Invalid(format!(
                    "partition {partition} of {name} has its only replica on this node: increase the replica count first"
                ))
            })?;
            settled.replicas.pop().into_iter().for_each(|replica| self.load.remove(replica.node));
            settled.replicas.push(*kept);
            self.load.add(kept.node);
        }
        let is_drained = |node| self.nodes.iter().any(|other| other.id == node && other.drained);
        settled
            .replicas
            .sort_by_key(|replica| (!before.replicas.contains(replica), is_drained(replica.node)));
        Ok(())
    }

    fn shard(
        &mut self,
        name: &CollectionName,
        partition: Partition,
        shard: &ShardRecord,
        replicas: usize,
        limits: &PlacementLimits<'_>,
    ) -> ShardRecord {
        let held: Vec<NodeId> = shard.nodes().collect();
        // A replica on an unreachable node cannot be populated, so other nodes are preferred. Existing
        // replicas on such a node stay, unless the replica count is being reduced.
        let stays = |node: &NodeId| replicas >= held.len() && held.contains(node);
        let mut nodes = self.nodes.clone();
        nodes.retain(|node| stays(&node.id) || limits.present.contains(&node.id));
        let nodes = if nodes.len() < replicas { &self.nodes } else { &nodes };
        let placed = place(name, partition, nodes, replicas, &held, &self.load);
        let (mut stay, leave): (Vec<ReplicaRecord>, Vec<ReplicaRecord>) =
            shard.replicas.iter().partition(|replica| placed.contains(&replica.node));
        leave.iter().for_each(|replica| self.load.remove(replica.node));
        for node in placed.into_iter().filter(|node| !held.contains(node)) {
            self.load.add(node);
            stay.push(ReplicaRecord { replica: self.next.replica(), node });
        }
        ShardRecord { replicas: stay, ..shard.clone() }
    }
}

/// Returns whether each replica accepts writes independently. A new replica is then empty until it has
/// synchronized with another.
pub(super) fn is_divergent(replication: Replication) -> bool {
    matches!(replication, Replication::Mst | Replication::Eventual)
}
