//! Limits of a collection, bounded by the limits of its nodes.

use odgm_shard_protocol::quantity::Size;
use serde::{Deserialize, Serialize};

use super::error::SpecError;

/// Limits of a collection; an absent limit defaults to the node's limit.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LimitsSpec {
    /// Maximum value size, at least 1 B. A node always rejects values larger than its own
    /// `limits.value_bytes`. Existing values are kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_bytes: Option<Size>,
    /// Maximum number of objects, at least 1. Divided equally among the partitions; a full partition rejects
    /// new objects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objects: Option<u64>,
    /// Maximum total size of keys and values, at least 1 B. Divided among the partitions like `objects`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<Size>,
    /// Maximum number of values written per second, at least 1. Also divided among the partitions; deletes do
    /// not count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub writes_per_second: Option<u64>,
}

impl LimitsSpec {
    pub(super) fn validate(&self) -> Result<(), SpecError> {
        let given = [
            ("value_bytes", self.value_bytes.map(Size::bytes)),
            ("objects", self.objects),
            ("bytes", self.bytes.map(Size::bytes)),
            ("writes_per_second", self.writes_per_second),
        ];
        match given.into_iter().find(|(_, limit)| *limit == Some(0)) {
            Some((name, _)) => Err(SpecError::Invalid(format!("limits.{name} is 0, must be at least 1"))),
            None => Ok(()),
        }
    }

    /// Returns the format version that a node must support to read these limits.
    pub(super) fn formats(&self) -> u32 {
        let quotas = self.objects.is_some() || self.bytes.is_some() || self.writes_per_second.is_some();
        if quotas { 2 } else { 1 }
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
