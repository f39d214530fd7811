//! Takes a snapshot of the current data, and measures the disk space that its checkpoint holds.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use odgm_storage::Result;
use odgm_storage::data::{DataView, Keyspace, SnapshotCapableStorage};
use odgm_storage::snapshot::{SnapshotMeta, checkpoints};
use odgm_storage::unpoisoned::Unpoisoned;

use super::{HeldSnapshot, ReplicaData, SnapshotHandle, SnapshotSet};
use crate::state::counters::read_counters;
use crate::state::layout;

/// A checkpoint is not replaced to free fewer bytes than this.
const MIN_RENEWED_BYTES: u64 = 1 << 20;

/// The files that a checkpoint does not link, such as its manifest, are usually smaller than this.
const OWN_FILE_BYTES: u64 = 256 << 10;

impl SnapshotSet {
    /// Returns whether writes may continue during [`SnapshotSet::freeze`].
    pub(crate) fn freezes_concurrently(&self) -> bool {
        matches!(self.data, ReplicaData::Checkpointed(_))
    }

    /// Freezes the current data. A checkpoint gets the position of the entries that were applied since `meta`. For
    /// in-memory data this only takes a view, and [`Frozen::finish`] does the work.
    pub(crate) fn freeze(self: &Arc<Self>, mut meta: SnapshotMeta) -> crate::Result<Frozen> {
        match &self.data {
            ReplicaData::Checkpointed(data) => {
                let target = checkpoints::path(&self.dir, meta.id);
                let before = data.size_bytes();
                data.checkpoint(&target)?;
                if let Err(error) = advance(&mut meta, &**data, &target) {
                    checkpoints::remove(&target)?;
                    return Err(error);
                }
                // Without hard links, all files are copies. With them, a merge may already have replaced some.
                let has_links = directory_bytes(&target, |file| !is_unshared(file)) > 0;
                let unshared = directory_bytes(
                    &target,
                    if has_links {
                        |file| is_unshared(file) && file.len() < OWN_FILE_BYTES
                    } else {
                        is_unshared
                    },
                );
                let mut state = self.state.lock().unpoisoned();
                (state.checkpoint_bytes, state.unshared_bytes) = (Some(before), unshared);
                drop(state);
                checkpoints::write_note(&self.dir, &meta)?;
                Ok(Frozen { set: self.clone(), meta, data: FrozenData::Checkpoint(target) })
            }
            ReplicaData::Exported(data) => {
                Ok(Frozen { set: self.clone(), meta, data: FrozenData::View(data.view()) })
            }
        }
    }

    /// Returns whether a new checkpoint would use less space than the current snapshot. It would if the
    /// snapshot has a portable file, or retains files that the data no longer uses, such as after a table
    /// merge.
    pub(crate) fn holds_replaced_tables(&self) -> Result<bool> {
        let (ReplicaData::Checkpointed(data), Some(current)) = (&self.data, self.current()) else {
            return Ok(false);
        };
        let bytes = data.size_bytes();
        let has_file = self.store.list()?.iter().any(|info| info.meta.id == current.id);
        // Merging tables that have no obsolete rows replaces their files without changing the size of the
        // data.
        let unshared = directory_bytes(&checkpoints::path(&self.dir, current.id), is_unshared);
        let state = self.state.lock().unpoisoned();
        Ok(has_file || state.checkpoint_bytes != Some(bytes) || unshared > state.unshared_bytes)
    }

    /// Returns the size of the data, if its snapshots are checkpoints.
    pub(crate) fn data_bytes(&self) -> Option<u64> {
        let ReplicaData::Checkpointed(data) = &self.data else { return None };
        Some(data.size_bytes())
    }

    /// Returns whether merges have replaced so many tables of the current checkpoint that a new one is worthwhile. It
    /// is not once a follower has asked for the snapshot, because the follower needs the log from there on.
    pub(crate) fn is_outdated(&self) -> Result<bool> {
        let (Some(bytes), Some(current), Ok(_no_writer)) =
            (self.data_bytes(), self.current(), self.writing.try_lock())
        else {
            return Ok(false);
        };
        if self.state.lock().unpoisoned().checkpoint_bytes == Some(bytes) || self.is_being_sent(current.id) {
            return Ok(false);
        }
        let replaced = self.replaced_bytes();
        Ok(replaced >= MIN_RENEWED_BYTES.max(bytes / 8)
            && (replaced > bytes || self.store.list()?.iter().all(|info| info.meta.id != current.id)))
    }

    /// Returns the size of the files that only the current checkpoint keeps.
    pub(crate) fn replaced_bytes(&self) -> u64 {
        let Some(current) = self.current().filter(|_| self.freezes_concurrently()) else { return 0 };
        let unshared = directory_bytes(&checkpoints::path(&self.dir, current.id), is_unshared);
        unshared.saturating_sub(self.state.lock().unpoisoned().unshared_bytes)
    }

    /// Returns the total file size of the current checkpoint.
    pub(crate) fn checkpoint_bytes(&self) -> u64 {
        let path = self.state.lock().unpoisoned().current.as_ref().and_then(|held| held.checkpoint.clone());
        path.map_or(0, |path| directory_bytes(&path, |_| true))
    }
}

fn advance(
    meta: &mut SnapshotMeta,
    data: &dyn SnapshotCapableStorage,
    checkpoint: &Path,
) -> crate::Result<()> {
    if read_counters(&*data.view())?.applied > meta.position {
        let view = data.open_checkpoint(checkpoint)?;
        meta.position = read_counters(&*view)?.applied;
        if let Some(membership) = view.get(Keyspace::Meta, layout::MEMBERSHIP)? {
            meta.membership = membership;
        }
    }
    Ok(())
}

enum FrozenData {
    Checkpoint(PathBuf),
    View(Box<dyn DataView>),
}

/// A frozen state that becomes the current snapshot when finished.
pub(crate) struct Frozen {
    set: Arc<SnapshotSet>,
    meta: SnapshotMeta,
    data: FrozenData,
}

impl Frozen {
    /// Completes the snapshot and makes it the current one.
    pub(crate) fn finish(self, now: Duration, created_unix_ms: u64) -> Result<SnapshotHandle> {
        let checkpoint = match self.data {
            FrozenData::Checkpoint(path) => Some(path),
            FrozenData::View(view) => {
                self.set.write_portable(&*view, self.meta.clone(), created_unix_ms)?;
                None
            }
        };
        self.set.supersede(HeldSnapshot { meta: self.meta.clone(), checkpoint }, now);
        Ok(SnapshotHandle::new(self.set, self.meta))
    }
}

/// Returns whether a file has no other hard link.
fn is_unshared(file: &Metadata) -> bool {
    file.nlink() == 1
}

/// Returns the total size of the files under `dir` that match `counts`. Files removed concurrently count as
/// zero.
fn directory_bytes(dir: &Path, counts: fn(&Metadata) -> bool) -> u64 {
    let bytes = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => directory_bytes(&entry.path(), counts),
        found => found.ok().filter(counts).map_or(0, |file| file.len()),
    };
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(bytes).sum()
}
