//! The overview of a cluster, as nodes write it and the console and the command line read it.
//!
//! A figure is `None` if its node did not report: the node is absent, slow, or runs an earlier version.

#![allow(missing_docs, reason = "most fields are described by their names in JSON")]

use std::collections::{BTreeMap, BTreeSet};

use odgm_shard_server::cluster::NodeRecord;
use odgm_shard_server::cluster::records::BackupRecord;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use uuid::Uuid;

use super::report::{Problem, Resources};

/// The reply to `@admin/health?op=overview`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Overview {
    /// The node that assembled the overview.
    pub node: String,
    pub cluster: ClusterName,
    /// See [`Problem::state`].
    pub state: String,
    pub problems: Vec<Problem>,
    /// The captured keys whose values may be outdated: up to 1,000 from each node.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unordered_keys: BTreeSet<String>,
    pub tolerated_failures: Option<usize>,
    pub nodes: Vec<NodeOverview>,
    pub collections: Vec<CollectionOverview>,
    pub interval_ms: u64,
    /// Newest first.
    pub traffic: Vec<Traffic>,
}

/// What identifies a cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterName {
    pub id: Option<Uuid>,
    pub name: String,
    pub root: String,
}

/// A member.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeOverview {
    pub name: String,
    pub zone: String,
    pub state: NodeState,
    pub version: String,
    pub replicas: usize,
    pub round_trip_ms: Option<f64>,
    pub serving: Option<usize>,
    pub resources: Option<Resources>,
    pub problems: Vec<Problem>,
}

/// The relation of a node to the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    Present,
    Drained,
    #[default]
    Absent,
    /// Removed or replaced, but its replicas have not moved yet.
    Leaving,
    /// Connected, but not a member of any cluster.
    Waiting,
    /// A value of a later version.
    #[serde(other)]
    Unknown,
}

impl NodeState {
    /// Returns the state of a member.
    pub(crate) fn of(record: &NodeRecord, is_present: bool) -> Self {
        match (is_present, record.drained) {
            (false, _) => NodeState::Absent,
            (true, true) => NodeState::Drained,
            (true, false) => NodeState::Present,
        }
    }
}

/// A collection. A size is known only if a replica of every partition has reported.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CollectionOverview {
    pub name: String,
    pub partitions: u32,
    pub objects: Option<u64>,
    pub bytes: Option<u64>,
    pub disk_bytes: Option<u64>,
    pub is_restoring: bool,
    pub is_repartitioning: bool,
    pub backup: Option<BackupRecord>,
    pub shards: Vec<ShardOverview>,
    /// Passed through, so that a reader need not know the settings of later versions.
    #[serde(flatten)]
    pub settings: BTreeMap<String, Value>,
}

/// A partition.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ShardOverview {
    pub serving: Option<String>,
    pub objects: Option<u64>,
    pub bytes: Option<u64>,
    pub disk_bytes: Option<u64>,
    /// By node name.
    pub replicas: BTreeMap<String, ReplicaOverview>,
}

/// A replica.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaOverview {
    pub role: ReplicaRole,
    /// In log entries.
    pub lag: Option<u64>,
}

/// The role of a replica in its shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaRole {
    Leader,
    Follower,
    Joining,
    Leaving,
    #[default]
    Absent,
    /// A value of a later version.
    #[serde(other)]
    Unknown,
}

/// The requests to all nodes in one interval.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Traffic {
    pub reads: Requests,
    pub writes: Requests,
    pub lists: Requests,
    pub failed_per_second: f64,
    /// Writes that a setting of their collection refused, and plain puts and deletes that were lost.
    pub refused_per_second: f64,
    pub captured_per_second: f64,
    pub dropped_per_second: f64,
}

/// The requests of one kind.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Requests {
    pub per_second: f64,
    pub p50_ms: Option<f64>,
    pub p99_ms: Option<f64>,
}
