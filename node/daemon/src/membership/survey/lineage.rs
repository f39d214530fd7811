//! Distinguishes a copy of a data directory from its original when both are running.
//!
//! The `lineage` file records the inode and creation time of the directory, and the node name. If these
//! differ at startup, the directory was copied or moved: it gets a new id and records the old id as an
//! ancestor. This is only a hint for choosing which of two processes keeps running; a damaged file is
//! replaced.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use odgm_storage::disk::Disk;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::directory::identity::replace_file;

const FILE: &str = "lineage";
/// Maximum number of ancestors recorded for a directory.
const MAX_ANCESTORS: usize = 8;
/// A copy supersedes its original once it has run for this many seconds plus twice the run time of the
/// original since the copy was made.
const TAKEOVER_SECONDS: u64 = 3_600;

/// The ancestry of a data directory.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Lineage {
    id: Uuid,
    /// Distinguishes this directory from its copies.
    fingerprint: String,
    /// Total run time of nodes on this directory and its ancestors.
    run_seconds: u64,
    /// The directories from which this one was copied, each with its `run_seconds` at the time of the copy.
    ancestors: Vec<(Uuid, u64)>,
}

impl Lineage {
    /// Reads the lineage of a directory and detects whether it is a copy. Blocks on disk I/O.
    pub(crate) fn read(dir: &Path, node_name: &str) -> Lineage {
        let stored = std::fs::read(dir.join(FILE)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let directory = std::fs::metadata(dir).ok().map(|metadata| {
            let created = metadata.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
            format!("{} {}", metadata.ino(), created.unwrap_or_default().as_nanos())
        });
        Lineage::continued(stored, format!("{} {node_name}", directory.unwrap_or_default()))
    }

    /// Returns the lineage of a directory that has this fingerprint and contains `stored`.
    pub(crate) fn continued(stored: Option<Lineage>, fingerprint: String) -> Lineage {
        match stored {
            Some(stored) if stored.fingerprint == fingerprint => stored,
            Some(Lineage { id, run_seconds, mut ancestors, .. }) => {
                ancestors.insert(0, (id, run_seconds));
                ancestors.truncate(MAX_ANCESTORS);
                Lineage { id: Uuid::new_v4(), fingerprint, run_seconds, ancestors }
            }
            None => Lineage { id: Uuid::new_v4(), fingerprint, ..Lineage::default() },
        }
    }

    /// Returns the lineage with `uptime` added to the run time.
    pub(crate) fn after(&self, uptime: Duration) -> Lineage {
        Lineage { run_seconds: self.run_seconds.saturating_add(uptime.as_secs()), ..self.clone() }
    }

    /// Replaces the file. Blocks on disk I/O.
    pub(crate) fn save(&self, disk: &Arc<dyn Disk>, dir: &Path) -> anyhow::Result<()> {
        Ok(replace_file(disk, dir, FILE, &serde_json::to_vec(self)?)?)
    }

    /// Whether this directory has precedence over another one; `None` if neither is a copy of the other.
    ///
    /// The original has precedence unless the copy has superseded it: a node that was moved to a new machine
    /// must not yield when the old machine is switched on again.
    pub(crate) fn precedes(&self, other: &Lineage) -> Option<bool> {
        self.has_replaced(other).or_else(|| other.has_replaced(self).map(|replaced| !replaced))
    }

    fn has_replaced(&self, original: &Lineage) -> Option<bool> {
        let (_, copied_at) = self.ancestors.iter().find(|(id, _)| *id == original.id)?;
        let since = |lineage: &Lineage| lineage.run_seconds.saturating_sub(*copied_at);
        Some(since(self) > since(original).saturating_mul(2).saturating_add(TAKEOVER_SECONDS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_original_precedes_its_copy_until_the_copy_has_replaced_it() {
        let hours = |hours: u64| Duration::from_secs(hours * 3_600);
        let original = Lineage::continued(None, "a".into()).after(hours(100));
        assert_eq!(Lineage::continued(Some(original.clone()), "a".into()), original);
        let copy = Lineage::continued(Some(original.clone()), "b".into());
        let copy_of_copy = Lineage::continued(Some(copy.clone()), "c".into());
        let second_copy = Lineage::continued(Some(original.clone()), "d".into());
        let cases = [
            (original.clone(), copy.after(hours(1)), Some(true)),
            (original.clone(), copy_of_copy, Some(true)),
            (original.after(hours(900)), copy.after(hours(1_000)), Some(true)),
            (original.clone(), copy.after(hours(2)), Some(false)),
            (original.clone(), original, None),
            (second_copy, copy, None),
        ];
        for (first, second, precedes) in cases {
            assert_eq!(first.precedes(&second), precedes, "{first:?} {second:?}");
            assert_eq!(second.precedes(&first), precedes.map(|precedes| !precedes));
        }
    }
}
