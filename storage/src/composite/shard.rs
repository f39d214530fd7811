//! The three layers of one shard replica, and the operations that involve all three: snapshot and restore.

use std::ffi::OsStr;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use uuid::Uuid;

use super::options::DataBackend;
use crate::data::{DataView, SnapshotCapableStorage};
use crate::log::{GroupId, RaftLogStorage};
use crate::snapshot::{RaftSnapshotStorage, RetainPolicy, SnapshotInfo, SnapshotMeta};
use crate::{Error, Result};

/// The layers of one shard replica. Opened by [`super::CompositeStorage::shard`], and open until the last
/// reference to its layers is dropped.
#[derive(Clone)]
pub struct ShardStorage {
    pub(super) group: GroupId,
    pub(super) replica: u64,
    pub(super) dir: PathBuf,
    pub(super) log: Arc<dyn RaftLogStorage>,
    pub(super) snapshots: Arc<dyn RaftSnapshotStorage>,
    pub(super) data: Arc<dyn SnapshotCapableStorage>,
    pub(super) backend: DataBackend,
    pub(super) retain: RetainPolicy,
}

/// Parses the name of a directory under `shards` into its group and replica.
pub(crate) fn replica_of(directory: &OsStr) -> Option<(GroupId, u64)> {
    let (group, replica) = directory.to_str()?.split_once('-')?;
    Some((GroupId(group.parse().ok()?), replica.parse().ok()?))
}

/// A weak reference to a shard replica, which stays open as long as its layers are in use.
pub(super) struct Open {
    group: GroupId,
    replica: u64,
    dir: PathBuf,
    log: Weak<dyn RaftLogStorage>,
    snapshots: Weak<dyn RaftSnapshotStorage>,
    data: Weak<dyn SnapshotCapableStorage>,
    backend: DataBackend,
    retain: RetainPolicy,
}

impl Open {
    pub(super) fn of(shard: &ShardStorage) -> Self {
        Open {
            group: shard.group,
            replica: shard.replica,
            dir: shard.dir.clone(),
            log: Arc::downgrade(&shard.log),
            snapshots: Arc::downgrade(&shard.snapshots),
            data: Arc::downgrade(&shard.data),
            backend: shard.backend,
            retain: shard.retain,
        }
    }

    /// Returns the layers, if all of them are still in use.
    pub(super) fn get(&self) -> Option<ShardStorage> {
        Some(ShardStorage {
            group: self.group,
            replica: self.replica,
            dir: self.dir.clone(),
            log: self.log.upgrade()?,
            snapshots: self.snapshots.upgrade()?,
            data: self.data.upgrade()?,
            backend: self.backend,
            retain: self.retain,
        })
    }

    pub(super) fn is_held(&self) -> bool {
        self.log.strong_count() + self.snapshots.strong_count() + self.data.strong_count() > 0
    }
}

impl fmt::Debug for ShardStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardStorage").field("group", &self.group).field("replica", &self.replica).finish()
    }
}

impl ShardStorage {
    /// Returns the log of the replica's group.
    pub fn log(&self) -> &Arc<dyn RaftLogStorage> {
        &self.log
    }

    /// Returns the snapshot store.
    pub fn snapshots(&self) -> &Arc<dyn RaftSnapshotStorage> {
        &self.snapshots
    }

    /// Returns the data store.
    pub fn data(&self) -> &Arc<dyn SnapshotCapableStorage> {
        &self.data
    }

    /// Returns the data backend. Only an on-disk backend benefits from checkpoints.
    pub fn backend(&self) -> DataBackend {
        self.backend
    }

    /// Returns the directory for the replica's checkpoints, which may not exist yet.
    pub fn checkpoints(&self) -> &Path {
        &self.dir
    }

    /// Stores a snapshot of `view`, which must reflect exactly the entries up to `meta.position`. Then syncs
    /// the data, purges the log up to that position and deletes old snapshots. The caller takes the view
    /// between two writes; writes may continue during this call.
    ///
    /// Each step starts only after the previous one is durable, so a crash between steps loses nothing: the
    /// log is never purged past what both the data and a stored snapshot hold. Without a position, nothing is
    /// purged.
    ///
    /// # Errors
    /// Any error from a layer. If storing the snapshot failed, it does not exist; if a later step failed, it
    /// does.
    pub fn snapshot(
        &self,
        view: &dyn DataView,
        meta: SnapshotMeta,
        created_unix_ms: u64,
    ) -> Result<SnapshotInfo> {
        let position = meta.position;
        let mut writer = self.snapshots.create(meta, created_unix_ms)?;
        view.export(&mut writer)?;
        let info = writer.finish()?;
        if let Some(position) = position {
            self.data.sync()?;
            self.log.purge(position)?;
        }
        self.snapshots.retain(self.retain, created_unix_ms)?;
        Ok(info)
    }

    /// Replaces all data with a stored snapshot, atomically even across a crash, then purges the log up to
    /// the snapshot's position. Later entries are kept and must be applied again. No writes may run
    /// concurrently.
    ///
    /// # Errors
    /// [`Error::NotFound`] if the snapshot does not exist, or if entries that follow it were already purged
    /// from the log. In these cases, and if the snapshot is corrupt, nothing changes.
    pub fn restore(&self, id: Uuid) -> Result<SnapshotInfo> {
        let info = self.snapshots.list()?.into_iter().find(|info| info.meta.id == id);
        let info = info.ok_or_else(|| Error::NotFound { what: format!("snapshot {id}") })?;
        let position = info.meta.position;
        if let Some(purged) = self.log.state().purged
            && position.is_none_or(|position| position.index < purged.index)
        {
            let first = position.map_or(0, |position| position.index + 1);
            let (group, last) = (self.group.0, purged.index);
            return Err(Error::NotFound { what: format!("entries {first} to {last} of group {group}") });
        }
        let mut import = self.data.import()?;
        import.read(&mut *self.snapshots.read(id)?)?;
        import.finish()?;
        if let Some(position) = position {
            self.log.purge(position)?;
        }
        Ok(info)
    }
}
