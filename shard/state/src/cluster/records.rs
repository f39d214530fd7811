//! The records of the system shard: JSON values of its objects.
//!
//! | object | record |
//! |---|---|
//! | `counters` | [`Counters`]: the next ids |
//! | `node.{id}` | [`NodeRecord`] |
//! | `collection.{name}` | [`CollectionRecord`], with the placement of its shards |
//! | `answers` | [`Answers`](super::answers::Answers): recent replies to administrative requests |
//!
//! Every change is one transaction that checks the revisions of the records that it was computed from.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use odgm_shard_protocol::model::{Ancestor, CollectionRole};
use odgm_shard_protocol::object::{
    CollectionName, GroupId, NodeId, ObjectId, ObjectKey, Partitioner, ReplicaId, Value,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::cluster::CollectionSpec;
use crate::cluster::capture::CaptureSpec;
use crate::cluster::description::{CollectionDefinition, Storage};
use crate::cluster::program::Program;
use crate::cluster::replication::Replication;
use crate::state::{Check, CheckKind, Operation, Step};

/// A record with the revision it was read at.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revised<T> {
    /// The record's revision.
    pub revision: u64,
    /// The record.
    pub record: T,
}

/// A node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// The node id.
    pub id: NodeId,
    /// The configured name; unique within the cluster.
    pub name: String,
    /// The zone; empty if none is configured.
    pub zone: String,
    /// The node's replica of the system shard.
    pub system_replica: ReplicaId,
    /// Whether the node holds and serves only replicas that no other node can take.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drained: bool,
    /// The program that the node last reported. An older version omits this field when it writes the record;
    /// the node is then queried again.
    #[serde(default, skip_serializing_if = "Program::is_unknown")]
    pub program: Program,
}

/// A replica and the node that holds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReplicaRecord {
    /// The replica.
    pub replica: ReplicaId,
    /// The node that holds the replica.
    pub node: NodeId,
}

/// A shard and the placement of its replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardRecord {
    /// The consensus group.
    pub group: GroupId,
    /// The initial membership, identical on all founding replicas.
    pub founders: Vec<ReplicaRecord>,
    /// The desired replicas. The first is preferred for serving; in a Raft group it takes leadership back
    /// some time after another replica was elected.
    pub replicas: Vec<ReplicaRecord>,
}

impl ShardRecord {
    /// Returns the nodes of the replicas.
    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.replicas.iter().map(|replica| replica.node)
    }

    /// Returns the node that is preferred for serving the shard.
    pub(super) fn first(&self) -> Option<NodeId> {
        self.nodes().next()
    }
}

/// A collection with its placement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CollectionRecord {
    /// The spec given by the collection's creator.
    pub spec: CollectionSpec,
    /// The incarnation of the collection: 32 hex digits that change when it is deleted and re-created.
    pub incarnation: String,
    /// One shard per partition, in order.
    pub shards: Vec<ShardRecord>,
    /// The existing zenoh keys that the collection stores.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub capture: Vec<CaptureSpec>,
    /// The restore that fills or filled the collection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreRecord>,
    /// Present once a partition of the collection may have been closed for a repartition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repartition: Option<RepartitionRecord>,
    /// Whether revisions have ever gone back, by a restore or a recovery.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rewound: bool,
    /// Identifies the unbroken history of the data, if that is not `incarnation`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<String>,
    /// Present once the collection was demoted or promoted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<StandbyRecord>,
    /// Where the objects are kept.
    #[serde(default, skip_serializing_if = "Storage::is_default")]
    pub storage: Storage,
    /// The part of an id that selects its partition.
    #[serde(default, skip_serializing_if = "Partitioner::is_default")]
    pub partition_by: Partitioner,
    /// The last backup. It is only displayed, so an older version may omit it when it writes the record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupRecord>,
    /// Where the data comes from, the nearest first. If an older version omits them, syncs list more conflicts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ancestors: Vec<Ancestor>,
    /// The keys of the series whose retention a user has changed since the last restore. In the others, a sample with a
    /// later deadline of its own keeps that.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub changed_retentions: BTreeSet<String>,
    /// Whether the series may hold samples that never expire, from a backup or from before cluster format 7. All others
    /// then have a mark or a deadline.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_permanent_samples: bool,
    /// The [nodes with former replicas](super::former). If an older version omits them, they are not awaited.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub former_nodes: BTreeSet<NodeId>,
    /// The files that have described the collection. If an older version omits them, differences are only reported.
    #[serde(default, skip_serializing_if = "AppliedFiles::is_empty")]
    pub(super) applied: AppliedFiles,
}

/// What [`apply`](super::apply) remembers. A description is stored as the hashes of its values, by path.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct AppliedFiles {
    /// By the id of the node. The empty name stands for the clients.
    pub(super) files: BTreeMap<String, AppliedFile>,
    /// The last edit of each field on any node.
    pub(super) latest: Option<BTreeMap<String, u64>>,
    /// The hashes of the files that made the recent edits, the newest first.
    pub(super) seen: Vec<u64>,
    /// The number of the newest of them.
    pub(super) generation: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct AppliedFile {
    pub(super) fields: BTreeMap<String, u64>,
    /// The hash of the file, and the generation that its node has reached.
    pub(super) id: u64,
    pub(super) generation: u64,
    /// The paths that differ from the collection, and need a command.
    pub(super) unapplied: BTreeSet<String>,
}

impl AppliedFiles {
    fn is_empty(&self) -> bool {
        self.files.is_empty()
    }
}

/// A complete backup of a collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRecord {
    /// When it was completed, by the clock of a node.
    pub unix_ms: u64,
    /// The number of objects of the collection in it.
    pub objects: u64,
}

/// The part of a collection in a failover between clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StandbyRecord {
    /// Who may write.
    pub role: CollectionRole,
    /// The number of promotions. A mirror does not continue across one.
    pub promotions: u64,
}

/// The repartitions of a collection.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RepartitionRecord {
    /// The repartition in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running: Option<Repartition>,
    /// The incarnations of the partitions of the last few layouts, oldest first. Objects kept their revisions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inherited: Vec<Vec<String>>,
}

/// A repartition in progress, with the layout that is not the collection's own: the new one before the switch,
/// and the old one after it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repartition {
    /// The phase.
    pub phase: Phase,
    /// The incarnation of the other layout.
    pub incarnation: String,
    /// The shards of the other layout, in order.
    pub shards: Vec<ShardRecord>,
}

/// The phases of a [repartition](super::repartition), in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// The old partitions serve, and are copied.
    Copying,
    /// The old partitions reject writes, and send their last changes.
    Sealing,
    /// The new layout is the collection's own. Both layouts serve reads, and have the same contents.
    Switched,
    /// The old partitions stop serving reads. After that, the new ones accept writes.
    Retiring,
}

/// The restore of a collection from a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRecord {
    /// Identifies the backup and the collection in it, so that an interrupted restore can continue.
    pub source: String,
    /// Whether the data is complete. Until then, clients get `BUSY`.
    pub complete: bool,
}

impl CollectionRecord {
    /// Returns the number of replicas of each partition, also while that still grows with the cluster.
    pub fn replicas(&self) -> u32 {
        self.spec
            .replicas
            .or_else(|| self.shards.first().map(|shard| shard.replicas.len() as u32))
            .unwrap_or(1)
    }

    /// Returns whether the captured keys are series.
    pub fn is_series(&self) -> bool {
        self.capture.iter().any(|capture| capture.series.is_some())
    }

    /// Returns whether its replicas lose their objects when they stop.
    pub fn is_volatile(&self) -> bool {
        self.storage == Storage::Memory && self.spec.replication != Replication::Raft
    }

    /// Returns the settings from which the collection can be created again.
    pub fn definition(&self) -> CollectionDefinition {
        CollectionDefinition {
            spec: self.spec.clone(),
            capture: self.capture.clone(),
            storage: self.storage,
            partition_by: self.partition_by,
        }
    }

    /// Returns whether the collection is being restored.
    pub fn is_restoring(&self) -> bool {
        self.restore.as_ref().is_some_and(|restore| !restore.complete)
    }

    /// Returns the id of the data's history. A repartition keeps it; a restore and a loss of writes change it.
    pub fn origin(&self) -> &str {
        self.origin.as_ref().unwrap_or(&self.incarnation)
    }

    /// Identifies the time since the last restore, recovery or promotion, if there was one.
    pub fn era(&self) -> Option<u64> {
        let promotions = self.standby.unwrap_or_default().promotions;
        let has_begun = self.spec.replication == Replication::Raft
            && (self.rewound || promotions > 0)
            && !self.is_restoring()
            && self.role() != CollectionRole::Standby;
        has_begun
            .then(|| xxhash_rust::xxh3::xxh3_64(&crate::codec::encode(&(self.origin(), &self.ancestors))))
    }

    /// Identifies the last deletion, restore, loss or repartition before an incarnation, or returns 0 if there was none.
    pub fn lineage(&self, incarnation: &str) -> u64 {
        let is_first =
            !self.rewound && self.restore.is_none() && !self.is_volatile() && self.origin() == incarnation;
        if is_first {
            0
        } else {
            xxhash_rust::xxh3::xxh3_64(&crate::codec::encode(&(self.origin(), incarnation)))
        }
    }

    /// Returns who may write.
    pub fn role(&self) -> CollectionRole {
        self.standby.unwrap_or_default().role
    }

    /// Returns the repartition in progress.
    pub fn repartitioning(&self) -> Option<&Repartition> {
        self.repartition.as_ref()?.running.as_ref()
    }

    /// Drops the other layout of a repartition in progress: before the switch this cancels it, and after the
    /// switch completes it.
    pub(super) fn end_repartition(&mut self) {
        if let Some(repartition) = &mut self.repartition {
            repartition.running = None;
        }
    }

    /// Replaces the incarnation, because changes may have been lost and their revisions will be used again.
    pub(super) fn renew(&mut self, incarnation: [u8; 16]) {
        let before = Ancestor {
            origin: self.origin().to_owned(),
            incarnation: self.incarnation.clone(),
            ..Ancestor::default()
        };
        self.ancestors.insert(0, before);
        self.ancestors.truncate(Ancestor::REMEMBERED);
        self.incarnation = hexadecimal(incarnation);
        (self.rewound, self.origin) = (true, None);
        self.repartition = self.repartition.take().map(|_| RepartitionRecord::default());
    }

    /// Returns the incarnation as 16 bytes.
    pub fn incarnation_bytes(&self) -> [u8; 16] {
        incarnation_bytes(&self.incarnation)
    }
}

pub(super) fn hexadecimal(incarnation: [u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(incarnation))
}

/// Converts an incarnation in a record to bytes.
pub fn incarnation_bytes(incarnation: &str) -> [u8; 16] {
    u128::from_str_radix(incarnation, 16).unwrap_or_default().to_be_bytes()
}

/// Returns the incarnation of a replica that numbers its changes independently of other replicas.
pub fn replica_incarnation(collection: [u8; 16], replica: ReplicaId) -> [u8; 16] {
    *Uuid::new_v5(&Uuid::from_bytes(collection), &replica.0.to_be_bytes()).as_bytes()
}

/// Returns the transaction that replaces the record of a collection, if it still has this revision.
pub(super) fn replace(name: &CollectionName, revision: u64, record: &CollectionRecord) -> Operation {
    txn(vec![unchanged(collection_key(name), Some(revision))], vec![put(collection_key(name), record)])
}

/// Number of deleted collection names that are remembered; the oldest are dropped first.
const DELETED: usize = 256;

/// Cluster state other than nodes and collections: the next ids (never reused), the deleted collection names,
/// and the formats that data may use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// The next consensus group id.
    pub next_group: u64,
    /// The next replica id.
    pub next_replica: u64,
    /// Deleted collections, recorded so that a configuration that still lists them does not re-create them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deleted: Vec<CollectionName>,
    /// The format version that all members supported at some earlier time, and that data may therefore use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub formats: Option<u32>,
}

impl Counters {
    /// Returns the counters of a new cluster whose system shard has `members` replicas.
    pub fn after_bootstrap(members: usize) -> Self {
        Counters { next_group: 1, next_replica: members as u64 + 1, deleted: Vec::new(), formats: None }
    }

    /// Allocates a group id.
    pub fn group(&mut self) -> GroupId {
        self.next_group += 1;
        GroupId(self.next_group - 1)
    }

    /// Allocates a replica id.
    pub fn replica(&mut self) -> ReplicaId {
        self.next_replica += 1;
        ReplicaId(self.next_replica - 1)
    }

    /// Records that a collection was deleted.
    pub(super) fn delete(&mut self, name: &CollectionName) {
        self.create(name);
        self.deleted.push(name.clone());
        self.deleted.drain(..self.deleted.len().saturating_sub(DELETED));
    }

    /// Clears the deletion record of a collection that was created again.
    pub(super) fn create(&mut self, name: &CollectionName) {
        self.deleted.retain(|deleted| deleted != name);
    }
}

fn key(object: &str) -> ObjectKey {
    let object = ObjectId::parse(object).expect("record names consist of ids and previously parsed names");
    ObjectKey { object, entry: None }
}

/// Returns the key of the counters.
pub fn counters_key() -> ObjectKey {
    key("counters")
}

/// Returns the key of the cached administrative replies.
pub fn answers_key() -> ObjectKey {
    key("answers")
}

/// Returns the key of a node's record.
pub fn node_key(node: NodeId) -> ObjectKey {
    key(&format!("node.{node}"))
}

/// Returns the key of a collection's record.
pub fn collection_key(collection: &CollectionName) -> ObjectKey {
    key(&format!("collection.{collection}"))
}

/// Returns a step that stores a record.
pub fn put<T: Serialize>(key: ObjectKey, record: &T) -> Step {
    let payload = serde_json::to_vec(record).expect("records are plain data: encoding them cannot fail");
    let value = Value { payload: payload.into(), encoding: "application/json".into(), attachment: None };
    Step::Put { key, value, ttl_ms: None }
}

/// Returns a check that a record is unchanged since it was read; `revision` is `None` if the record did not
/// exist.
pub fn unchanged(key: ObjectKey, revision: Option<u64>) -> Check {
    let kind = revision.map_or(CheckKind::Absent, CheckKind::Revision);
    Check { key, kind }
}

/// Returns a transaction that runs only if every check holds.
pub(super) fn txn(checks: Vec<Check>, then: Vec<Step>) -> Operation {
    Operation::Txn { checks, then, otherwise: Vec::new() }
}

/// Parses a record.
pub fn parse<T: DeserializeOwned>(payload: &Bytes) -> Option<T> {
    serde_json::from_slice(payload).ok()
}
