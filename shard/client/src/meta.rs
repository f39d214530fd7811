//! The metadata that `@meta` reports.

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
