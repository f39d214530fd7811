//! Replaces a damaged replica with its salvaged copy.
//!
//! The copy is built in `salvage/`. Moving it to `salvaged/` commits it, and the next open of the storage completes the
//! replacement: the old directory moves to `damaged/`, and the log of the group starts again. Each step can be repeated.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::Result;
use crate::aside;
use crate::composite::damaged_replica::{DamagedReplica, UNFINISHED};
use crate::composite::{DataBackend, Layers, SHARDS, replica_files, shard};
use crate::data::hole::Hole;
use crate::data::{ApplicationDataStorage, DataStoreOptions, FjallData, FjallEngine, SnapshotCapableStorage};
use crate::disk::dirs::sync_dir;
use crate::disk::lenient::read_file;
use crate::disk::{Disk, RealDisk};
use crate::error::if_found;
use crate::log::{AppendOnlyLogStorage, wait_durable};
use crate::snapshot::{FileSnapshots, RaftSnapshotStorage, SnapshotMeta, SnapshotStoreOptions};

const COMMITTED: &str = "salvaged";
/// The vote with which the log of the group starts.
const VOTE: &str = "vote";

/// A store for the copy of a replica. Dropping it removes its files.
#[derive(Debug)]
pub struct Staged {
    data: Arc<dyn SnapshotCapableStorage>,
    store: Arc<FjallData>,
    dir: PathBuf,
}

impl Staged {
    /// Creates an empty store below `parent`, which is the data directory if the copy will be committed.
    ///
    /// # Errors
    /// Any disk error.
    pub fn create(parent: &Path, replica: &DamagedReplica) -> Result<Self> {
        let dir = parent.join(UNFINISHED).join(replica.dir.file_name().unwrap_or_default());
        RealDisk.create_dir_all(&dir)?;
        aside::remove(&dir)?;
        let options =
            DataStoreOptions { cache_bytes: 4 << 20, write_buffer_bytes: 32 << 20, ..Default::default() };
        let engine = FjallEngine::new(&options)?;
        replica.payloads.into_iter().for_each(|payloads| engine.exclude_earlier_versions(payloads));
        let data = engine.open(&dir.join("data"))?;
        data.write_behind();
        Ok(Staged { data: data.clone(), store: data, dir })
    }

    /// Like [`DamagedReplica::copy_rows`] into this store. On the file system of the replica, its intact files are linked, so
    /// only the damaged ones need space.
    ///
    /// # Errors
    /// See [`DamagedReplica::copy_rows`].
    pub fn link_rows(&self, replica: &DamagedReplica) -> Result<Vec<Hole>> {
        replica.link_rows(&self.store)
    }

    /// Returns the store.
    pub fn data(&self) -> &Arc<dyn SnapshotCapableStorage> {
        &self.data
    }

    /// Makes the next open of the storage use this copy, and keeps a copy of the damaged segments of the log. A Raft
    /// replica has a vote, and the description of its data. A replica that has lost changes is marked as
    /// renumbered. Durable on return.
    ///
    /// # Errors
    /// Any disk error. The replica is then unchanged.
    pub fn commit(
        self,
        replica: &DamagedReplica,
        raft: Option<(Bytes, SnapshotMeta)>,
        is_renumbered: bool,
    ) -> Result<()> {
        let root = self.dir.parent().and_then(Path::parent).unwrap_or(&self.dir);
        let is_in_memory = replica.layers.data == DataBackend::Memory;
        if let Some((vote, meta)) = raft {
            replica_files::write(&RealDisk, &self.dir, VOTE, &vote)?;
            if is_in_memory {
                store_snapshot(&*self.data, &self.dir.join("snapshots"), meta)?;
            }
        }
        self.data.sync()?;
        self.data.close()?;
        if is_in_memory {
            aside::remove(&self.dir.join("data"))?;
        }
        for mark in [Layers::MEMORY_MARKER, replica_files::INCOMPLETE, replica_files::RENUMBERED] {
            if replica.dir.join(mark).exists() || (mark == replica_files::RENUMBERED && is_renumbered) {
                replica_files::write(&RealDisk, &self.dir, mark, b"")?;
            }
        }
        replica.log.damaged_files().iter().try_for_each(|segment| copy_aside(root, segment))?;
        sync_dir(&self.dir)?;
        let committed = root.join(COMMITTED).join(self.dir.file_name().unwrap_or_default());
        RealDisk.create_dir_all(&committed)?;
        aside::remove(&committed)?;
        RealDisk.rename(&self.dir, &committed)?;
        [&root.join(UNFINISHED), &root.join(COMMITTED), root].into_iter().try_for_each(sync_dir)
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        // The next open removes whatever remains.
        let _ = self.data.close();
        let _ = aside::remove(&self.dir);
    }
}

fn store_snapshot(data: &dyn ApplicationDataStorage, dir: &Path, meta: SnapshotMeta) -> Result<()> {
    let store = FileSnapshots::open(Arc::new(RealDisk), dir, SnapshotStoreOptions::default())?;
    let mut writer = store.create(meta, 0)?;
    data.view().export(&mut writer)?;
    writer.finish().map(drop)
}

/// Completes the committed replacements in a data directory, and removes unfinished copies.
pub(crate) fn complete_all(root: &Path, log: &dyn AppendOnlyLogStorage) -> Result<()> {
    let names = if_found(RealDisk.list(&root.join(COMMITTED)))?.unwrap_or_default();
    for name in names {
        let Some((group, _)) = shard::replica_of(&name) else { continue };
        let (copy, replica) = (root.join(COMMITTED).join(&name), root.join(SHARDS).join(&name));
        if replica.exists() {
            // These are intact, and would keep their space after the copy has replaced them.
            let linked: HashSet<u64> =
                aside::linked_files(&copy)?.into_iter().map(|(_, inode)| inode).collect();
            let mut shared =
                aside::linked_files(&replica)?.into_iter().filter(|(_, inode)| linked.contains(inode));
            shared.try_for_each(|(path, _)| RealDisk.remove(&path))?;
            aside::move_aside(root, &replica)?;
        }
        wait_durable(|durable| {
            log.remove_group(group, durable);
            Ok(())
        })?;
        if let Ok(vote) = std::fs::read(copy.join(VOTE)) {
            wait_durable(|durable| log.group(group)?.save_vote(vote.into(), durable))?;
        }
        RealDisk.rename(&copy, &replica)?;
        sync_dir(&root.join(SHARDS))?;
        sync_dir(&root.join(COMMITTED))?;
        RealDisk.remove(&replica.join(VOTE))?;
    }
    [UNFINISHED, COMMITTED]
        .map(|name| root.join(name))
        .iter()
        .filter(|dir| dir.exists())
        .try_for_each(|dir| aside::remove(dir))
}

/// Keeps a copy of a file that stays in use, unless one with its name is kept already.
fn copy_aside(dir: &Path, path: &Path) -> Result<()> {
    let target = dir.join(aside::ASIDE).join(path.strip_prefix(dir).unwrap_or(path));
    if target.exists() {
        return Ok(());
    }
    let parent = target.parent().unwrap_or(dir);
    RealDisk.create_dir_all(parent)?;
    let name = target.file_name().unwrap_or_default().to_string_lossy();
    replica_files::write(&RealDisk, parent, &name, &read_file(path)?)
}
