//! The section `files`.

use odgm_shard_protocol::quantity::Period;
use serde::{Deserialize, Serialize};

/// The cleanup of stored files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct FilesSection {
    /// How long a replaced version or an unfinished upload is kept after its last use. Default 1 h.
    pub grace: Period,
}

impl Default for FilesSection {
    fn default() -> Self {
        FilesSection { grace: Period::from_secs(3600) }
    }
}
