//! The data, log and snapshots of one replica of a stopped node.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::composite::{DataBackend, Layers, ShardStorage, SnapshotBackend};
use crate::data::fjall::log_journal;
use crate::data::{Durability, SnapshotCapableStorage};
use crate::disk::dirs::remove_dir;
use crate::disk::{Disk, RealDisk};
use crate::log::append_log::ReadOnlyLog;
use crate::log::{AppendOnlyLogStorage, GroupId, LogEntry, LogPosition, LogState, RaftLogStorage};
use crate::snapshot::{SnapshotFile, checkpoints};
use crate::{Error, Result};

/// Payload bytes at which a read of the log ends.
const READ_BYTES: u64 = 4 << 20;

/// Where the entries of a group are read from.
#[derive(Debug, Clone)]
pub(super) enum LogSource {
    Segments(Arc<ReadOnlyLog>),
    /// A copy of the node's log.
    Copy(Arc<dyn AppendOnlyLogStorage>),
    Open(Arc<dyn RaftLogStorage>),
}

impl LogSource {
    /// Returns the bounds of a group's log, or its damage.
    pub(super) fn state(&self, group: GroupId) -> Result<LogState> {
        match self {
            LogSource::Segments(log) => log.state(group),
            LogSource::Copy(log) => Ok(log.group(group)?.state()),
            LogSource::Open(log) => Ok(log.state()),
        }
    }
}

/// A directory that is removed when this is dropped.
#[derive(Debug)]
pub(super) struct Scratch(pub(super) PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        // The owner of the parent directory removes whatever remains.
        let _ = remove_dir(&self.0);
    }
}

/// A replica that is not running. Its log and snapshots can only be read.
#[derive(Debug)]
pub struct StoppedReplica {
    pub(super) group: GroupId,
    /// The directory of the replica in the data directory.
    pub(super) dir: PathBuf,
    pub(super) layers: Layers,
    pub(super) log: LogSource,
    pub(super) data: Arc<dyn SnapshotCapableStorage>,
    /// Declared after `data`, which must be closed first.
    pub(super) _scratch: Option<Scratch>,
}

impl StoppedReplica {
    /// Wraps the open layers of a replica. Writes to its data change the data directory.
    pub fn in_place(group: GroupId, shard: &ShardStorage, layers: Layers) -> Self {
        let dir = shard.checkpoints().parent().map(Path::to_owned).unwrap_or_default();
        StoppedReplica {
            group,
            layers: layers.of_replica(&dir),
            dir,
            log: LogSource::Open(shard.log().clone()),
            data: shard.data().clone(),
            _scratch: None,
        }
    }

    /// Returns the data layer. It may lag behind the snapshots and the log.
    pub fn data(&self) -> &Arc<dyn SnapshotCapableStorage> {
        &self.data
    }

    /// Returns whether the node stored the data layer on disk.
    pub fn has_stored_data(&self) -> bool {
        self.layers.data == DataBackend::Fjall && self.dir.join("data").exists()
    }

    /// Returns the bounds of the log.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the log of this group is damaged.
    pub fn log_state(&self) -> Result<LogState> {
        self.log.state(self.group)
    }

    /// Applies the batches that only the journal in the log has.
    pub(super) fn repeat_journal(&self) -> Result<()> {
        let (end, mut last) = (self.log_state()?.last, log_journal::stored_position(&*self.data.view())?);
        while end.is_some_and(|end| last < end.index) {
            let entries = self.entries(last + 1)?;
            if entries.is_empty() {
                return Err(log_journal::missing(&self.dir, last + 1));
            }
            for entry in entries {
                last += 1;
                self.data.write(log_journal::batch_at(last, entry, &self.dir)?, Durability::Later)?;
            }
        }
        Ok(())
    }

    /// Returns a few MiB of entries from an index on, or none if it is past the end.
    ///
    /// # Errors
    /// Any error from the log.
    pub fn entries(&self, from: u64) -> Result<Vec<LogEntry>> {
        match &self.log {
            LogSource::Segments(log) => log.read(self.group, from, READ_BYTES),
            LogSource::Copy(log) => log.group(self.group)?.read(from, u64::MAX, READ_BYTES),
            LogSource::Open(log) => log.read(from, u64::MAX, READ_BYTES),
        }
    }

    /// Replaces the data with the newest snapshot or checkpoint, if that is past `applied`.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if that snapshot is damaged, or any error from the data layer.
    pub fn load_snapshot_after(&self, applied: Option<LogPosition>) -> Result<()> {
        let checkpoint = match self.layers.data {
            DataBackend::Fjall => checkpoints::newest(&self.dir.join("checkpoints"))?,
            DataBackend::Memory => None,
        };
        let checkpoint = checkpoint.filter(|(meta, _)| meta.position > applied);
        let reached = checkpoint.as_ref().map_or(applied, |(meta, _)| meta.position);
        match (self.newest_file()?.filter(|file| file.info().meta.position > reached), checkpoint) {
            (Some(mut file), _) => {
                let mut import = self.data.import()?;
                import.read(&mut file)?;
                import.finish()
            }
            (None, Some((_, path))) => self.data.restore(&path).map(drop),
            (None, None) => Ok(()),
        }
    }

    /// Skips files with a damaged manifest, as a starting node does.
    fn newest_file(&self) -> Result<Option<SnapshotFile>> {
        let dir = self.dir.join("snapshots");
        if self.layers.snapshot != SnapshotBackend::CompressedFile || !dir.exists() {
            return Ok(None);
        }
        let mut files = Vec::new();
        for path in RealDisk.list(&dir)?.into_iter().map(|name| dir.join(name)) {
            if path.extension().is_some_and(|kind| kind == "snapshot") {
                match SnapshotFile::open(&RealDisk, &path) {
                    Err(Error::Corrupt { .. }) => {}
                    file => files.push(file?),
                }
            }
        }
        Ok(files.into_iter().max_by_key(|file| file.info().meta.position))
    }
}
