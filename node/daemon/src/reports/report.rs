//! What a node tells the others about itself for an overview of the cluster.

use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_shard_server::shard::traffic::Interval;
use serde::{Deserialize, Serialize};

/// Something that is wrong, and what an operator can do about it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// Whether requests fail because of it.
    pub is_outage: bool,
    /// What is wrong.
    pub message: String,
    /// What the operator can do about it.
    pub remedy: String,
}

impl Problem {
    pub(crate) fn outage(message: String, remedy: &str) -> Self {
        Problem { is_outage: true, message, remedy: remedy.to_owned() }
    }

    pub(crate) fn warning(message: String, remedy: &str) -> Self {
        Problem { is_outage: false, message, remedy: remedy.to_owned() }
    }

    /// Returns the word for a cluster with these problems.
    pub fn state(problems: &[Problem]) -> &'static str {
        match problems.iter().map(|problem| problem.is_outage).max() {
            None => "healthy",
            Some(false) => "degraded",
            Some(true) => "unavailable",
        }
    }
}

/// The state of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeReport {
    pub(crate) resources: Resources,
    /// The problems that only this node knows of.
    pub(crate) problems: Vec<Problem>,
    /// The own names of the captured keys that these problems count.
    pub(crate) unordered_keys: Vec<String>,
    pub(crate) replicas: Vec<ReplicaState>,
    /// The requests of the last intervals, newest first.
    pub(crate) traffic: Vec<Interval>,
    /// For the same intervals.
    pub(crate) writes: Vec<WriteTotals>,
}

/// The captured samples and the refused writes of all collections in one interval.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct WriteTotals {
    pub(crate) captured: u64,
    pub(crate) dropped: u64,
    pub(crate) refused: u64,
}

/// The resources that a node uses. Figures that the system does not report are `None`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    /// The time since the node started.
    pub uptime_ms: u64,
    /// The resident memory.
    pub memory_bytes: Option<u64>,
    /// The free space on the volume of the data directory.
    pub disk_free_bytes: Option<u64>,
    /// The size of that volume.
    pub disk_total_bytes: Option<u64>,
    /// The connections to the client port, including those of other nodes.
    pub sessions: usize,
}

/// The state of a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaState {
    pub(crate) group: GroupId,
    pub(crate) is_serving: bool,
    pub(crate) objects: u64,
    pub(crate) bytes: u64,
    pub(crate) disk_bytes: u64,
    /// On a Raft leader: the other replicas, each with its lag in log entries and whether it votes.
    pub(crate) followers: Vec<(NodeId, u64, bool)>,
}
