//! The gate of a partition, which closes it to clients while its collection is repartitioned.
//!
//! The gate is part of the state, because a node with outdated records must not accept a write that the new
//! partitions will never see, or answer a read after they have accepted one.

use serde::{Deserialize, Serialize};

/// What a partition accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Mode {
    /// Reads and writes.
    #[default]
    Open,
    /// Only [handoffs](super::Handoff). Changes are not added to the history, and no key expires.
    Filling,
    /// Only reads. No key expires.
    Sealed,
    /// Nothing: other partitions have taken over.
    Retired,
}

impl Mode {
    /// Returns whether clients can reach a partition in this mode.
    pub fn is_visible(self) -> bool {
        matches!(self, Mode::Open | Mode::Sealed)
    }
}

/// A mode, and the version of the collection's record that prescribes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Gate {
    /// The mode.
    pub mode: Mode,
    /// The cluster's id. The revisions of a recovered cluster may be lower than earlier ones.
    pub cluster: u128,
    /// The revision of the collection's record.
    pub revision: u64,
}

impl Gate {
    /// Returns whether this gate may replace `present`, which a delayed command must not do.
    pub fn supersedes(&self, present: &Gate) -> bool {
        self.cluster != present.cluster || self.revision > present.revision
    }
}
