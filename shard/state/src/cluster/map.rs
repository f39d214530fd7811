//! The cluster as the system shard's records describe it at one revision.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::Result;
use crate::cluster::answers::Answers;
pub use crate::cluster::records::Revised;
use odgm_shard_protocol::model::NameRange;
use odgm_shard_protocol::object::{CollectionName, NodeId, Partition};

use crate::cluster::records::{self, Counters, Phase};
use crate::cluster::{CollectionRecord, CollectionSpec, NodeRecord, ReplicaRecord, ShardRecord};
use crate::state::{Mode, ObjectView, Selection};

/// The object of the system shard whose entries are the reports of robots. It is not a part of the [`ClusterMap`].
pub const FLEET_OBJECT: &str = "fleet";
/// The first cluster format with that object. Earlier versions reject it as an unknown record.
pub const FLEET_FORMAT: u32 = 7;

/// All records of the system shard.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClusterMap {
    /// The system shard's revision.
    pub revision: u64,
    /// The id counters; `None` before the cluster is bootstrapped.
    pub counters: Option<Revised<Counters>>,
    /// The nodes, by id.
    pub nodes: BTreeMap<NodeId, Revised<NodeRecord>>,
    /// The collections, by name.
    pub collections: BTreeMap<CollectionName, Revised<CollectionRecord>>,
    /// Recent replies to administrative requests that had a request id, if any. Not sent between nodes.
    #[serde(skip)]
    pub answers: Option<Revised<Answers>>,
}

/// A shard of either layout of a collection.
#[derive(Debug, Clone, Copy)]
pub struct PlacedShard<'a> {
    /// The name of the collection.
    pub name: &'a CollectionName,
    /// The collection.
    pub collection: &'a Revised<CollectionRecord>,
    /// The partition.
    pub partition: Partition,
    /// The number of partitions of the shard's layout.
    pub partitions: u32,
    /// The incarnation of the shard's layout.
    pub incarnation: &'a str,
    /// The mode that the record prescribes.
    pub mode: Mode,
    /// The group and its replicas.
    pub shard: &'a ShardRecord,
}

impl ClusterMap {
    /// Reads all records from one view.
    ///
    /// # Errors
    /// Fails if the view cannot be read or holds a record that this build does not understand.
    pub fn read(view: &ObjectView) -> Result<Self> {
        let mut map = ClusterMap { revision: view.revision(), ..ClusterMap::default() };
        // Ids contain no control characters, so only the fleet lies between these ranges.
        let before = Selection::all().within(NameRange { start: None, stop: Some(FLEET_OBJECT.to_owned()) });
        let after =
            Selection::all().within(NameRange { start: Some(format!("{FLEET_OBJECT} ")), stop: None });
        for item in view.list(&before, None).chain(view.list(&after, None)) {
            let (key, row) = item?;
            let name = key.object.as_str();
            let unknown =
                || crate::Error::Internal(format!("the system shard holds an unknown record {name:?}"));
            let payload = &row.value.payload;
            let revision = row.revision;
            if name == "counters" {
                let record = records::parse(payload).ok_or_else(unknown)?;
                map.counters = Some(Revised { revision, record });
            } else if name == "answers" {
                let record = records::parse(payload).ok_or_else(unknown)?;
                map.answers = Some(Revised { revision, record });
            } else if name.starts_with("node.") {
                let record: NodeRecord = records::parse(payload).ok_or_else(unknown)?;
                map.nodes.insert(record.id, Revised { revision, record });
            } else if let Some(collection) = name.strip_prefix("collection.") {
                let collection = CollectionName::parse(collection).map_err(|_| unknown())?;
                let record: CollectionRecord = records::parse(payload).ok_or_else(unknown)?;
                map.collections.insert(collection, Revised { revision, record });
            } else {
                return Err(unknown());
            }
        }
        Ok(map)
    }

    /// Returns the configured collections that must be created: those that neither exist nor were deleted.
    pub fn lacking<'a>(
        &'a self,
        configured: &'a [CollectionSpec],
    ) -> impl Iterator<Item = &'a CollectionSpec> {
        let deleted = self.counters.iter().flat_map(|counters| &counters.record.deleted);
        let known: BTreeSet<&str> =
            self.collections.keys().chain(deleted).map(CollectionName::as_str).collect();
        configured.iter().filter(move |spec| !known.contains(spec.name.as_str()))
    }

    /// Returns all node records.
    pub fn node_records(&self) -> Vec<NodeRecord> {
        self.nodes.values().map(|node| node.record.clone()).collect()
    }

    /// Returns the node with the given name.
    pub fn node_named(&self, name: &str) -> Option<&NodeRecord> {
        self.nodes.values().map(|node| &node.record).find(|node| node.name == name)
    }

    /// Returns the name of a node, or its id if the node no longer has a record.
    pub fn name_of(&self, node: NodeId) -> String {
        self.nodes.get(&node).map_or_else(|| node.to_string(), |node| node.record.name.clone())
    }

    /// Returns every shard with its collection and partition.
    pub fn shards(
        &self,
    ) -> impl Iterator<Item = (&CollectionName, &CollectionRecord, Partition, &ShardRecord)> {
        self.collections.iter().flat_map(|(name, collection)| {
            let record = &collection.record;
            (0u32..)
                .zip(&record.shards)
                .map(move |(partition, shard)| (name, record, Partition(partition), shard))
        })
    }

    /// Returns every shard that must run: those of [`ClusterMap::shards`], and those of the other layout of a
    /// [repartition](super::repartition).
    pub fn placed(&self) -> impl Iterator<Item = PlacedShard<'_>> {
        self.collections.iter().flat_map(|(name, collection)| {
            let (record, running) = (&collection.record, collection.record.repartitioning());
            let (own_mode, other_mode) = match running.map(|running| running.phase) {
                None | Some(Phase::Copying) => (Mode::Open, Mode::Filling),
                Some(Phase::Sealing) => (Mode::Sealed, Mode::Filling),
                Some(Phase::Switched) => (Mode::Sealed, Mode::Sealed),
                Some(Phase::Retiring) => (Mode::Sealed, Mode::Retired),
            };
            let other = running.map(|running| (&running.shards, &running.incarnation, other_mode));
            let layouts = [(&record.shards, &record.incarnation, own_mode)].into_iter().chain(other);
            layouts.flat_map(move |(shards, incarnation, mode)| {
                let partitions = shards.len() as u32;
                (0..).map(Partition).zip(shards).map(move |(partition, shard)| PlacedShard {
                    name,
                    collection,
                    partition,
                    partitions,
                    incarnation,
                    mode,
                    shard,
                })
            })
        })
    }

    /// Returns the number of replicas assigned to a node.
    pub fn replicas_on(&self, node: NodeId) -> usize {
        self.placed().flat_map(|placed| &placed.shard.replicas).filter(|replica| replica.node == node).count()
    }

    /// Returns the replicas of the system shard, one per node.
    pub fn system_replicas(&self) -> Vec<ReplicaRecord> {
        self.nodes
            .values()
            .map(|node| ReplicaRecord { replica: node.record.system_replica, node: node.record.id })
            .collect()
    }
}
