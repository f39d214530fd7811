//! The metadata that `@meta` reports.

use odgm_shard_protocol::model::{Ancestor, CollectionRole};
use odgm_shard_protocol::object::{ObjectId, Partition, Partitioner};
use serde::{Deserialize, Serialize};

/// The metadata of a collection, as reported by `@meta`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectionMeta {
    /// The name of the collection.
    pub collection: String,
    /// The number of partitions.
    pub partitions: u32,
    /// The hash function that maps objects to partitions.
    pub hash: String,
    /// The replication kind.
    pub replication: String,
    /// The incarnation, which changes when the collection is repartitioned, or deleted and created again.
    pub incarnation: String,
    /// The replicas and the serving node of each partition.
    pub shards: Vec<ShardMeta>,
}

impl CollectionMeta {
    /// Returns the `partition_by` of the collection.
    pub fn partitioner(&self) -> Partitioner {
        Partitioner::of_hash(&self.hash)
    }

    /// Returns the partition that owns an object.
    pub fn partition(&self, object: &ObjectId) -> Partition {
        self.partitioner().partition(object, self.partitions)
    }
}

/// The metadata of a partition, as reported by `@meta`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardMeta {
    /// The partition number.
    pub partition: u32,
    /// The node that serves the partition, as known to the replying node.
    pub serving: Option<String>,
    /// The nodes that hold a replica.
    pub replicas: Vec<String>,
}

/// Whose data a collection holds, as reported by `@meta`. Nodes before version 0.3 report only `meta`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Identity {
    /// The layout and the incarnation.
    #[serde(flatten)]
    pub meta: CollectionMeta,
    /// The id of the cluster.
    pub cluster: Option<String>,
    /// The id of the data's history. A repartition keeps it; a restore and a loss of writes change it.
    pub origin: Option<String>,
    /// The state of the replying node's data directory.
    pub lineage: Option<String>,
    /// Whether that directory never had the lineage in the request, and is thus a clone or an earlier copy.
    #[serde(default)]
    pub diverged: bool,
    /// The cluster format in use, or 0 if it is not reported.
    #[serde(default)]
    pub formats: u32,
    /// Who may write. A role of a later version is reported as the default; the nodes enforce it.
    #[serde(default, deserialize_with = "crate::lenient::or_default")]
    pub role: CollectionRole,
    /// How often the collection was promoted.
    #[serde(default)]
    pub promotions: u64,
    /// Whether its replicas lose their objects when they stop.
    #[serde(default)]
    pub volatile: bool,
    /// For such a collection, an id that changes when all replicas of a partition have lost their objects.
    pub memory_id: Option<String>,
    /// The partitions whose serving replica has started empty and may lack objects.
    #[serde(default)]
    pub refilling: Vec<u32>,
    /// Changes with the identity, the role, the captures or the format. Nodes before version 0.4 report none.
    pub tag: Option<String>,
    /// Where its data comes from, the nearest first.
    #[serde(default)]
    pub ancestors: Vec<Ancestor>,
    /// The descriptions of its captures.
    #[serde(default)]
    pub capture: Vec<serde_json::Value>,
    /// Whether it is a series that drops its oldest samples at its size limit.
    #[serde(default)]
    pub drop_oldest: bool,
}
