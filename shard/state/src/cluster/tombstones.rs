//! Tombstone retention, which is time-based only in `eventual` collections.

use std::time::Duration;

use odgm_shard_protocol::quantity::Period;
use serde::{Deserialize, Serialize};

use super::error::SpecError;
use super::replication::Replication;

/// Maximum retention period for tombstones and history.
pub(super) const MAX_AGE: Duration = Duration::from_secs(36_500 * 86_400);

/// Tombstone settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TombstonesSpec {
    /// Retention period, at least 1s. Default 24h. A replica that was offline for longer may resurrect a
    /// deleted key.
    pub retain: Period,
}

impl Default for TombstonesSpec {
    fn default() -> Self {
        TombstonesSpec { retain: Period::from_secs(24 * 3600) }
    }
}

impl TombstonesSpec {
    pub(super) fn validate(&self, replication: Replication) -> Result<(), SpecError> {
        let wrong = |why: &str| Err(SpecError::Invalid(format!("tombstones cannot be configured: {why}")));
        match replication {
            Replication::Eventual => {}
            Replication::Mst => {
                return wrong("replication mst keeps a tombstone until every replica has seen it");
            }
            Replication::Raft | Replication::None => {
                return wrong(
                    "only replication eventual, whose replicas write without coordination, needs them",
                );
            }
        }
        let retain = self.retain.duration();
        if retain < Duration::from_secs(1) || retain > MAX_AGE {
            let retain = self.retain;
            return Err(SpecError::Invalid(format!("tombstones.retain is {retain}, must be 1s to 36500d")));
        }
        Ok(())
    }
}
