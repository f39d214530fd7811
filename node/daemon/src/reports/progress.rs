//! The progress of the repartitions that this node takes part in.

use odgm_shard_server::repartition::Mark;
use serde::{Deserialize, Serialize};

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
