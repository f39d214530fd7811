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

/// Which changes a sync passes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "snake_case")]
pub enum SyncDirection {
    /// Those of both sides.
    #[default]
    Both,
    /// Those of the site. Local changes are reverted and listed.
    Down,
    /// The local ones. Changes at the site are reverted and listed.
    Up,
}

/// Whose changes count.
#[derive(Debug, Clone, Copy, Default)]
pub struct Rules {
    /// The side that wins a conflict if both directions are synced.
    pub prefer: SyncSide,
    /// Which changes are passed on.
    pub direction: SyncDirection,
}

impl Rules {
    /// Returns the side that is never written, if there is one.
    pub(super) fn source(self) -> Option<SyncSide> {
        match self.direction {
            SyncDirection::Both => None,
            SyncDirection::Down => Some(SyncSide::Site),
            SyncDirection::Up => Some(SyncSide::Local),
        }
    }
}
