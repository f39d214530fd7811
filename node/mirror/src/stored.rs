//! Where mirrors and syncs store their status, which nodes read for the console and the metrics.

use serde::{Deserialize, Serialize};

/// The local collection that stores the agreed values and the conflicts of all syncs.
pub const SYNC_STATE: &str = "odgm-sync";
/// The default collection for the records of mirrors.
pub const MIRROR_STATE: &str = "odgm-mirrors";
/// Follows the id of a sync in the id of its [`StoredStatus`].
pub const STATUS_SUFFIX: &str = ".status";

/// The status of a sync command. The record of a mirror has these fields too.
#[derive(Debug, Serialize, Deserialize)]
pub struct StoredStatus {
    /// When it was stored.
    pub updated_unix_ms: u64,
    /// The lag at that time.
    pub lag_ms: Option<u64>,
    /// The number of changes that remained.
    pub changes_behind: u64,
    /// The other cluster.
    pub source: Source,
}

/// The other cluster of a mirror or a sync.
#[derive(Debug, Serialize, Deserialize)]
pub struct Source {
    /// A description for operators.
    pub address: String,
}

/// Returns whether the record of a mirror was written after the promotion of its target.
pub fn follows_promotion(record: &[u8]) -> bool {
    serde_json::from_slice::<serde_json::Value>(record).is_ok_and(|record| record["is_client"] == true)
}
