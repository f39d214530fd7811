//! The two clusters of a sync.

use serde::{Deserialize, Serialize};

/// One of the two clusters of a sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "snake_case")]
pub enum SyncSide {
    /// This cluster.
    Local,
    /// The other cluster.
    #[default]
    Site,
}

impl SyncSide {
    /// Both sides, in the order of their values as `usize`.
    pub const BOTH: [SyncSide; 2] = [SyncSide::Local, SyncSide::Site];

    /// Returns the opposite side.
    #[must_use]
    pub fn other(self) -> Self {
        Self::BOTH[1 - self as usize]
    }
}
