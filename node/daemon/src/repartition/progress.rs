//! The progress of the repartitions that this node takes part in.

use std::collections::BTreeMap;
use std::sync::Mutex;

use odgm_shard_protocol::object::CollectionName;
use odgm_shard_server::repartition::Mark;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

/// Number of old partitions of a node that send a part of their scan at the same time.
const SCANS: usize = 4;

/// The state that the tasks of a node's repartitions share.
#[derive(Debug)]
pub(crate) struct Repartitions {
    pub(crate) scans: Semaphore,
    /// The progress of each collection, on the node that serves the system shard.
    pub(crate) progress: Mutex<BTreeMap<CollectionName, Progress>>,
}

impl Default for Repartitions {
    fn default() -> Self {
        Repartitions { scans: Semaphore::new(SCANS), progress: Mutex::default() }
    }
}

/// The progress of a collection's repartition.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Progress {
    /// The number of keys that are copied.
    pub(crate) copied: u64,
    /// The number of keys in the old partitions.
    pub(crate) keys: u64,
    /// What the repartition is waiting for.
    pub(crate) problem: Option<String>,
}

/// The progress of the copy of an old partition.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Sending {
    pub(crate) scanned: u64,
    /// Whether the last round left nothing to send.
    pub(crate) is_caught_up: bool,
    pub(crate) problem: Option<String>,
    /// The state that the new partitions have.
    #[serde(skip)]
    pub(crate) delivered: Option<Mark>,
}
