//! The kinds of replication.

use serde::{Deserialize, Serialize};

/// How a collection's partitions are replicated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Replication {
    /// Consensus: acknowledged means fsynced on a majority and applied.
    #[default]
    Raft,
    /// Merkle-search-tree anti-entropy.
    Mst,
    /// Writes are sent to the other replicas once and repaired when replicas synchronize.
    Eventual,
    /// A single copy.
    None,
}
