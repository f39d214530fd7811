//! Tells a copy of a data directory from its original, when both run at the same time.
//!
//! The file `lineage` records the inode and the creation time of the directory, and the name of the node. A start that
//! finds other values runs on a copy, or on a directory that was moved: the directory gets a new id, and remembers the
//! old one as an ancestor. This is only a hint for choosing which of two processes stays; a damaged file is replaced.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use odgm_storage::disk::Disk;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::membership::identity::replace_file;

const FILE: &str = "lineage";
/// Ancestors that a directory remembers.
const MAX_ANCESTORS: usize = 8;
/// A copy replaces its original after it has run this many seconds, plus twice as long as the original has since.
const TAKEOVER_SECONDS: u64 = 3_600;

/// Where a data directory comes from.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Lineage {
    id: Uuid,
    /// What tells this directory from a copy of it.
    fingerprint: String,
    /// For how long nodes have run on this directory and its ancestors.
    run_seconds: u64,
    /// The directories that this one is a copy of, each with its `run_seconds` when it was copied.
    ancestors: Vec<(Uuid, u64)>,
}

impl Lineage {
    /// Reads the lineage of a directory, and notices whether it is a copy. Waits for the disk.
    pub(crate) fn read(dir: &Path, node_name: &str) -> Lineage {
        let stored = std::fs::read(dir.join(FILE)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let directory = std::fs::metadata(dir).ok().map(|metadata| {
            let created = metadata.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
            format!("{} {}", metadata.ino(), created.unwrap_or_default().as_nanos())
        });
        Lineage::continued(stored, format!("{} {node_name}", directory.unwrap_or_default()))
    }

    /// The lineage of a directory with this fingerprint, in which `stored` was found.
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

    /// The same after the node has run for this long.
    pub(crate) fn after(&self, uptime: Duration) -> Lineage {
        Lineage { run_seconds: self.run_seconds.saturating_add(uptime.as_secs()), ..self.clone() }
    }

    /// Replaces the file. Waits for the disk.
    pub(crate) fn save(&self, disk: &Arc<dyn Disk>, dir: &Path) -> anyhow::Result<()> {
        Ok(replace_file(disk, dir, FILE, &serde_json::to_vec(self)?)?)
    }

    /// Whether this directory has precedence over another one; `None` if neither is a copy of the other.
    ///
    /// The original has, unless the copy has taken its place: a node that was moved to a new machine must not give way
    /// when somebody switches the old machine on.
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
