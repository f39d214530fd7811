//! Handles a node that was removed from its cluster and is reinstalled on its old data. This happens when a
//! StatefulSet is scaled down and up again: the pod gets its old volume but must join as a new node.
//!
//! The data directory holds two small files. `installation` records the value of `node.installation` from
//! when the node was last known to be a member or had not joined yet. `removed` makes the node start as a new
//! node next time.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use odgm_storage::composite::CompositeStorage;
use odgm_storage::disk::Disk;

use super::identity::{Identity, replace_file};

const INSTALLATION: &str = "installation";
const REMOVED: &str = "removed";

/// Whether the node was last a member in a different installation, or no installation has been recorded.
pub(crate) fn is_new(dir: &Path, installation: &str) -> bool {
    !installation.is_empty()
        && std::fs::read(dir.join(INSTALLATION)).map_or(true, |last| last != installation.as_bytes())
}

/// Records that the node is, or will become, a member in this installation.
pub(crate) fn note(disk: &Arc<dyn Disk>, dir: &Path, installation: &str) -> anyhow::Result<()> {
    if is_new(dir, installation) {
        let written = replace_file(disk, dir, INSTALLATION, installation.as_bytes());
        written.with_context(|| format!("writing {}", dir.join(INSTALLATION).display()))?;
    }
    Ok(())
}

/// Makes the node start as a new node next time. Call only after its replicas and votes have moved.
pub(crate) fn schedule_reset(disk: &Arc<dyn Disk>, dir: &Path) -> anyhow::Result<()> {
    let path = dir.join(REMOVED);
    replace_file(disk, dir, REMOVED, b"").with_context(|| format!("writing {}", path.display()))
}

/// Undoes [`schedule_reset`]; durable when it returns.
pub(crate) fn cancel_reset(disk: &Arc<dyn Disk>, dir: &Path) -> anyhow::Result<()> {
    let path = dir.join(REMOVED);
    let removed = disk.remove(&path).and_then(|()| disk.sync_dir(dir));
    removed.with_context(|| format!("removing {}", path.display()))
}

/// Resets this node to a new node if [`schedule_reset`] was called. Resumes after a crash.
pub(crate) fn reset_if_scheduled(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    storage: &CompositeStorage,
) -> anyhow::Result<()> {
    if !dir.join(REMOVED).exists() {
        return Ok(());
    }
    tracing::info!("this node was removed from its cluster; starting as a new node");
    storage.remove_replicas().context("removing the replicas of a removed node")?;
    if Identity::read(dir)?.is_some() {
        Identity::forget(disk, dir)?;
    }
    cancel_reset(disk, dir)
}
