//! Removal of a replica's files. The directory is renamed first, so that the next open resumes the removal
//! after a crash.

use std::path::{Path, PathBuf};

use super::directory::SHARDS;
use crate::Result;
use crate::aside;
use crate::composite::shard;
use crate::disk::Disk;
use crate::log::{AppendOnlyLogStorage, GroupId, wait_durable};

/// Extension of a replica's directory during removal.
const MARK: &str = "removed";

/// Returns the path of a replica's directory during removal.
pub(super) fn marked(dir: &Path) -> PathBuf {
    dir.with_extension(MARK)
}

/// Finishes removals that a previous run started.
pub(super) fn resume_pending(disk: &dyn Disk, dir: &Path, log: &dyn AppendOnlyLogStorage) -> Result<()> {
    for name in disk.list(&dir.join(SHARDS))? {
        let path = dir.join(SHARDS).join(&name);
        if path.extension().is_some_and(|extension| extension == MARK)
            && let Some((group, _)) = path.file_stem().and_then(shard::replica_of)
        {
            finish(log, group, &path)?;
        }
    }
    Ok(())
}

/// Removes a replica whose directory is marked as removed.
pub(super) fn finish(log: &dyn AppendOnlyLogStorage, group: GroupId, dir: &Path) -> Result<()> {
    wait_durable(|durable| {
        log.remove_group(group, durable);
        Ok(())
    })?;
    aside::remove(dir)
}
