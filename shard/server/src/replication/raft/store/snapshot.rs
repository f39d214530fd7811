//! The snapshots of a replica. A snapshot is taken without copying, and written as a portable file only
//! when a follower asks for that.
//!
//! The current snapshot is either an on-disk checkpoint with a manifest next to it, or a complete file in the
//! snapshot store. After a restart the newest one is used. A superseded checkpoint is removed after a few
//! seconds, because it pins files that compactions have since dropped. A superseded file is kept until it has
//! not been read for a minute, and as long as the [`RetainPolicy`] requires; on a nearly full disk it is kept
//! only while it is being read. All calls may block on disk I/O, so they must run off the runtime's threads.

mod data;
mod freeze;
mod handle;
mod transfer;

use std::io::Read;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use odgm_storage::data::{ApplicationDataStorage, DataView};
use odgm_storage::log::LogPosition;
use odgm_storage::snapshot::{RaftSnapshotStorage, RetainPolicy, SnapshotInfo, SnapshotMeta, checkpoints};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_storage::{Error, Result};
use uuid::Uuid;

pub use data::{ReplicaData, describe};
pub(crate) use freeze::Frozen;
pub(crate) use handle::SnapshotHandle;
pub use transfer::MIN_STREAMED_BYTES;

/// Time without reads after which a superseded snapshot is removed.
const LINGER: Duration = Duration::from_secs(60);
/// The same timeout for its checkpoint, and for its file when the disk is nearly full.
const SHORT_LINGER: Duration = Duration::from_secs(5);

/// The last position that a restart can restore without the log. The log is never purged past it.
#[derive(Debug, Clone, Default)]
pub(crate) struct DurablePosition(Arc<Mutex<Option<LogPosition>>>);

impl DurablePosition {
    pub(crate) fn get(&self) -> Option<LogPosition> {
        *self.0.lock().unpoisoned()
    }

    pub(crate) fn set(&self, position: Option<LogPosition>) {
        *self.0.lock().unpoisoned() = position;
    }
}

/// A snapshot that this replica holds.
#[derive(Debug, Clone)]
struct HeldSnapshot {
    meta: SnapshotMeta,
    /// The checkpoint; `None` if only the file in the store exists.
    checkpoint: Option<PathBuf>,
}

impl HeldSnapshot {
    fn frozen((meta, path): (SnapshotMeta, PathBuf)) -> Self {
        HeldSnapshot { meta, checkpoint: Some(path) }
    }
}

#[derive(Debug, Default)]
struct State {
    current: Option<HeldSnapshot>,
    /// Superseded snapshots, each with the time at which it was last read or superseded.
    superseded: Vec<(HeldSnapshot, Duration)>,
    /// The size of the data when the last checkpoint was taken; unknown after startup.
    checkpoint_bytes: Option<u64>,
    /// Bytes held exclusively by that checkpoint when it was taken.
    unshared_bytes: u64,
}

/// The snapshots of one replica.
#[derive(Debug)]
pub(crate) struct SnapshotSet {
    dir: PathBuf,
    data: ReplicaData,
    store: Arc<dyn RaftSnapshotStorage>,
    retain: RetainPolicy,
    restorable: DurablePosition,
    state: Mutex<State>,
    /// Held while a portable file is written, so that only one is written at a time.
    writing: Mutex<()>,
    transfers: Mutex<transfer::Transfers>,
}

impl SnapshotSet {
    /// Finds the newest complete snapshot and removes incomplete ones.
    pub(crate) fn open(
        dir: PathBuf,
        data: ReplicaData,
        store: Arc<dyn RaftSnapshotStorage>,
        retain: RetainPolicy,
    ) -> Result<Self> {
        let mut found: Vec<HeldSnapshot> = store
            .list()?
            .into_iter()
            .map(|info| HeldSnapshot { meta: info.meta, checkpoint: None })
            .collect();
        // Only checkpoints have their own directories.
        let frozen = match &data {
            ReplicaData::Checkpointed(_) => {
                checkpoints::list(&dir)?.into_iter().map(HeldSnapshot::frozen).collect()
            }
            ReplicaData::Exported(_) => Vec::new(),
        };
        for held in frozen {
            match found.iter_mut().find(|other| other.meta.id == held.meta.id) {
                Some(stored) => *stored = held,
                None => found.push(held),
            }
        }
        found.sort_by_key(|held| held.meta.position);
        let set = SnapshotSet {
            dir,
            data,
            store,
            retain,
            restorable: DurablePosition::default(),
            state: Mutex::default(),
            writing: Mutex::default(),
            transfers: Mutex::default(),
        };
        let current = found.pop();
        set.restorable.set(current.as_ref().and_then(|held| held.meta.position));
        let superseded = found.into_iter().map(|held| (held, Duration::ZERO)).collect();
        *set.state.lock().unpoisoned() = State { current, superseded, ..State::default() };
        Ok(set)
    }

    /// Returns the position up to which the log may be purged.
    pub(crate) fn restorable(&self) -> DurablePosition {
        self.restorable.clone()
    }

    pub(crate) fn data(&self) -> Arc<dyn ApplicationDataStorage> {
        self.data.storage()
    }

    pub(crate) fn store(&self) -> &Arc<dyn RaftSnapshotStorage> {
        &self.store
    }

    /// Returns the metadata of the current snapshot.
    pub(crate) fn current(&self) -> Option<SnapshotMeta> {
        self.state.lock().unpoisoned().current.as_ref().map(|held| held.meta.clone())
    }

    /// Returns the portable form of a snapshot, writing it from the checkpoint if it does not exist yet.
    pub(crate) fn portable(&self, id: Uuid, created_unix_ms: u64) -> Result<SnapshotInfo> {
        let _one = self.writing.lock().unpoisoned();
        if let Some(info) = self.store.list()?.into_iter().find(|info| info.meta.id == id) {
            return Ok(info);
        }
        let absent = || Error::NotFound { what: format!("snapshot {id}") };
        let held = self.held(id).ok_or_else(absent)?;
        let (ReplicaData::Checkpointed(data), Some(checkpoint)) = (&self.data, &held.checkpoint) else {
            return Err(absent());
        };
        self.write_portable(&*data.open_checkpoint(checkpoint)?, held.meta, created_unix_ms)
    }

    /// Reads a range of the portable form for a follower.
    pub(crate) fn read_stored(&self, id: Uuid, offset: u64, len: usize, now: Duration) -> Result<Bytes> {
        for (held, read) in &mut self.state.lock().unpoisoned().superseded {
            if held.meta.id == id {
                *read = now;
            }
        }
        self.store.read_stored(id, offset, len)
    }

    /// Returns a reader over the content of a snapshot.
    pub(crate) fn content(&self, id: Uuid) -> Result<Box<dyn Read + Send>> {
        self.portable(id, 0)?;
        self.store.read(id)
    }

    /// Removes superseded snapshots that are no longer being read: their checkpoints, and the files that the
    /// retention policy does not keep.
    pub(crate) fn sweep(&self, now: Duration, now_unix_ms: u64) -> Result<()> {
        self.remove_superseded_checkpoints(SHORT_LINGER, now)?;
        self.forget_superseded(LINGER, now);
        self.delete_files(self.retain.surplus(&self.store.list()?, now_unix_ms))
    }

    /// Like [`SnapshotSet::sweep`], but for a full disk: ignores the retention policy. A file newer than the
    /// current snapshot is kept because it is being installed.
    pub(crate) fn sweep_soon(&self, now: Duration) -> Result<()> {
        self.remove_superseded_checkpoints(Duration::ZERO, now)?;
        self.forget_superseded(SHORT_LINGER, now);
        let Some(current) = self.current() else { return Ok(()) };
        let older = self.store.list()?.into_iter().filter(|info| info.meta.position <= current.position);
        self.delete_files(older.map(|info| info.meta.id))
    }

    fn remove_superseded_checkpoints(&self, linger: Duration, now: Duration) -> Result<()> {
        let Ok(_no_writer) = self.writing.try_lock() else { return Ok(()) };
        let mut unused = Vec::new();
        for (held, read) in &mut self.state.lock().unpoisoned().superseded {
            unused.extend(
                held.checkpoint
                    .take_if(|_| now.saturating_sub(*read) >= linger && !self.is_being_sent(held.meta.id)),
            );
        }
        unused.iter().try_for_each(|path| checkpoints::remove(path))
    }

    fn forget_superseded(&self, linger: Duration, now: Duration) {
        let superseded = &mut self.state.lock().unpoisoned().superseded;
        superseded.retain(|(held, read)| now.saturating_sub(*read) < linger || held.checkpoint.is_some());
    }

    fn delete_files(&self, ids: impl IntoIterator<Item = Uuid>) -> Result<()> {
        ids.into_iter().filter(|id| self.held(*id).is_none()).try_for_each(|id| self.store.delete(id))
    }

    fn held(&self, id: Uuid) -> Option<HeldSnapshot> {
        let state = self.state.lock().unpoisoned();
        let superseded = state.superseded.iter().map(|(held, _)| held);
        state.current.iter().chain(superseded).find(|held| held.meta.id == id).cloned()
    }

    fn write_portable(
        &self,
        view: &dyn DataView,
        meta: SnapshotMeta,
        created_unix_ms: u64,
    ) -> Result<SnapshotInfo> {
        let mut writer = self.store.create(meta, created_unix_ms)?;
        view.export(&mut writer)?;
        writer.finish()
    }

    fn supersede(&self, by: HeldSnapshot, now: Duration) {
        let mut state = self.state.lock().unpoisoned();
        match &state.current {
            Some(held) if held.meta.id == by.meta.id => return,
            // A newer snapshot was installed while this one was being written.
            Some(held) if held.meta.position > by.meta.position => {
                state.superseded.push((by, now));
                return;
            }
            _ => {}
        }
        self.restorable.set(by.meta.position);
        if let Some(old) = state.current.replace(by) {
            state.superseded.push((old, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use odgm_storage::data::memory::MemoryData;
    use odgm_storage::snapshot::{MemorySnapshots, SnapshotStoreOptions};

    use super::*;

    fn take(set: &Arc<SnapshotSet>, index: u64) -> Uuid {
        let position = Some(LogPosition { term: 1, index });
        let meta = SnapshotMeta { id: Uuid::from_u128(index.into()), position, membership: Bytes::new() };
        set.freeze(meta).unwrap().finish(Duration::from_secs(index), index).unwrap().meta.id
    }

    #[test]
    fn superseded_files_are_kept_for_readers_and_then_for_the_retention_period() {
        let dir = tempfile::tempdir().unwrap();
        let data = ReplicaData::Exported(Arc::new(MemoryData::new(1 << 20)));
        let store: Arc<dyn RaftSnapshotStorage> =
            MemorySnapshots::new(SnapshotStoreOptions::default()).unwrap();
        let retain = RetainPolicy::Latest { count: 2 };
        let set = SnapshotSet::open(dir.path().to_owned(), data, store.clone(), retain).unwrap();
        let set = Arc::new(set);
        let taken: Vec<Uuid> = (1..5).map(|index| take(&set, index)).collect();
        let kept = || store.list().unwrap().into_iter().map(|info| info.meta.id).collect::<Vec<_>>();
        set.sweep(Duration::from_secs(10), 10).unwrap();
        assert_eq!(kept(), taken);
        set.read_stored(taken[0], 0, 1, Duration::from_secs(50)).unwrap();
        set.sweep(Duration::from_secs(70), 70).unwrap();
        assert_eq!(kept(), [taken[0], taken[2], taken[3]]);
        set.sweep(Duration::from_secs(200), 200).unwrap();
        assert_eq!(kept(), taken[2..]);
        set.sweep_soon(Duration::from_secs(200)).unwrap();
        assert_eq!(kept(), taken[3..], "a full disk retains no superseded snapshot");
        assert_eq!(set.current().unwrap().id, taken[3]);
    }
}
