//! Opens the replicas of a stopped node without changing its directory.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::stopped_replica::{LogSource, Scratch, StoppedReplica};
use super::{Doctor, replica};
use crate::aside;
use crate::composite::damaged_replica::{DamagedLog, DamagedReplica};
use crate::composite::{
    CompositeOptions, CompositeStorage, DataBackend, Layers, LogBackend, LogLayer, damage, is_damage, lost,
    replica_files,
};
use crate::data::fjall::workarounds::mirror;
use crate::data::{ApplicationDataStorage, DataStoreOptions, FjallEngine};
use crate::disk::{Disk, RealDisk};
use crate::log::append_log::ReadOnlyLog;
use crate::log::{FjallLog, GroupId, LogState};
use crate::{Error, Result};

/// Block cache size. Most data is read only once.
const CACHE_BYTES: u64 = 16 << 20;
/// Memtable budget. One replica is open at a time.
const WRITE_BUFFER_BYTES: u64 = 64 << 20;

/// The contents of a data directory, which stays locked until this is dropped.
#[derive(Debug)]
pub struct Contents {
    layers: Layers,
    /// The error if damage prevents any group from being read.
    log: Result<LogSource>,
    salvaged_log: OnceLock<Result<DamagedLog>>,
    engine: Arc<FjallEngine>,
    doctor: Doctor,
}

impl Doctor {
    /// Reads the log, and returns the contents of the directory.
    ///
    /// # Errors
    /// [`Error::Refused`] if the node kept its log in memory, or any error from the log.
    pub fn contents(self) -> Result<Contents> {
        let layers = Layers::read(&RealDisk, &self.dir)?.unwrap_or_default();
        let dir = self.log_dir();
        let log = match layers.log {
            LogBackend::AppendLog => match ReadOnlyLog::open(&RealDisk, &dir) {
                Err(error) if !is_damage(&error) && !matches!(error, Error::NotFound { .. }) => {
                    return Err(error);
                }
                read => read.map(|log| LogSource::Segments(Arc::new(log))),
            },
            LogBackend::Fjall => {
                let copy = self.scratch.join("log");
                mirror::copy(&dir, &copy)?;
                let opened = FjallLog::open(Arc::new(RealDisk), &copy, LogLayer::default().fjall);
                Ok(LogSource::Copy(opened.map_err(|error| mirror::with_source_paths(error, &copy, &dir))?))
            }
            LogBackend::MemoryLog => {
                let reason = "with the log backend memory_log, a node keeps nothing when it stops".to_owned();
                return Err(Error::Refused { what: "reading", reason });
            }
        };
        Ok(Contents {
            layers,
            log,
            salvaged_log: OnceLock::new(),
            engine: FjallEngine::new(&data_options())?,
            doctor: self,
        })
    }
}

impl Contents {
    /// Returns the replicas that have a directory.
    ///
    /// # Errors
    /// Any disk error.
    pub fn replicas(&self) -> Result<Vec<(GroupId, u64)>> {
        let (replicas, _) = replica::list(&self.doctor.shards_dir())?;
        Ok(replicas.into_iter().map(|replica| (replica.group, replica.replica)).collect())
    }

    /// Opens a replica on a copy of its data in the scratch directory, which shares the tables of the original.
    /// Writes change only the copy. Drop it before copying the same replica again.
    ///
    /// # Errors
    /// [`Error::Refused`] if a repair abandoned the replica, [`Error::Corrupt`] if its data is damaged, or any
    /// disk error.
    pub fn copy(&self, group: GroupId, replica: u64) -> Result<StoppedReplica> {
        let name = format!("{}-{replica}", group.0);
        let (dir, copy) = (self.doctor.shards_dir().join(&name), Scratch(self.doctor.scratch.join(&name)));
        lost::refuse(&RealDisk, &dir)?;
        let (original, layers) = (dir.join("data"), self.layers.of_replica(&dir));
        if layers.data == DataBackend::Fjall && original.exists() {
            mirror::copy(&original, &copy.0)?;
        }
        let data = self
            .engine
            .open(&copy.0)
            .map_err(|error| mirror::with_source_paths(error, &copy.0, &original))?;
        data.write_behind();
        let stopped =
            StoppedReplica { group, dir, layers, log: self.log.clone()?, data, _scratch: Some(copy) };
        if replica_files::is_journaled(&stopped.dir) {
            stopped.repeat_journal()?;
        }
        Ok(stopped)
    }

    /// Returns whether the node, or a read of the whole replica, has found damage in what the replica needs to start.
    ///
    /// # Errors
    /// Any disk error.
    pub fn is_damaged(&self, group: GroupId, replica: u64) -> Result<bool> {
        let dir = self.doctor.shards_dir().join(format!("{}-{replica}", group.0));
        if lost::path(&dir).exists() {
            return Ok(false);
        }
        let has_intact_log = self.log.as_ref().is_ok_and(|log| log.state(group).is_ok());
        if !has_intact_log || dir.join(damage::DAMAGED).exists() {
            return Ok(true);
        }
        let layers = self.layers.of_replica(&dir);
        replica::has_damaged_data(
            replica::Replica { group, replica, dir },
            layers,
            &self.engine,
            &self.doctor.scratch,
        )
    }

    /// Returns the reader for the files of a damaged replica.
    ///
    /// # Errors
    /// Any disk error except an unreadable sector.
    pub fn damaged_replica(&self, group: GroupId, replica: u64) -> Result<DamagedReplica> {
        let dir = self.doctor.shards_dir().join(format!("{}-{replica}", group.0));
        let log = self.salvaged_log.get_or_init(|| match &self.log {
            Ok(LogSource::Copy(log)) => Ok(DamagedLog::of(log.clone())),
            _ => DamagedLog::read(&self.doctor.log_dir()),
        });
        Ok(DamagedReplica {
            group,
            layers: self.layers.of_replica(&dir),
            dir,
            log: log.clone()?,
            payloads: None,
        })
    }

    /// Returns whether a node can open the log, even if some groups are damaged.
    pub fn has_usable_log(&self) -> bool {
        self.log.is_ok()
    }

    /// Returns the bounds of the log of a group.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if it is damaged.
    pub fn log_state(&self, group: GroupId) -> Result<LogState> {
        self.log.clone()?.state(group)
    }

    /// Returns whether the log is readable and has no vote of a group.
    pub fn lacks_vote(&self, group: GroupId) -> bool {
        match &self.log {
            Ok(LogSource::Segments(log)) => !log.has_voted(group),
            Ok(LogSource::Copy(log)) => log.group(group).is_ok_and(|log| log.vote().is_none()),
            _ => false,
        }
    }

    /// Treats the log as unusable, because the caller knows that files of it are missing.
    pub fn distrust_log(&mut self) {
        let path = self.doctor.log_dir();
        self.salvaged_log = DamagedLog::read_incomplete(&path).into();
        self.log = Err(Error::Corrupt { path, offset: 0, what: "log: files are missing".to_owned() });
    }

    /// Durably marks a replica as one in memory, whether or not it has a directory.
    ///
    /// # Errors
    /// Any disk error.
    pub fn keep_in_memory(&self, group: GroupId, replica: u64) -> Result<()> {
        let dir = self.doctor.shards_dir().join(format!("{}-{replica}", group.0));
        RealDisk.create_dir_all(&dir)?;
        replica_files::write(&RealDisk, &dir, Layers::MEMORY_MARKER, b"")
    }

    /// Moves the directory of a replica to `damaged/`.
    ///
    /// # Errors
    /// Any disk error.
    pub fn set_replica_aside(&self, group: GroupId, replica: u64) -> Result<String> {
        aside::move_aside(&self.doctor.dir, &self.doctor.shards_dir().join(format!("{}-{replica}", group.0)))
    }

    /// Frees the space that the node holds for a full disk, and takes again when it can. Returns whether there was any.
    ///
    /// # Errors
    /// Any disk error.
    pub fn release_ballast(&self) -> Result<bool> {
        let ballast = self.doctor.dir.join(crate::composite::directory::BALLAST);
        if ballast.exists() { aside::remove(&ballast).map(|()| true) } else { Ok(false) }
    }

    /// Moves the whole log to `damaged/`. Every replica must have been salvaged.
    ///
    /// # Errors
    /// Any disk error.
    pub fn set_log_aside(&self) -> Result<String> {
        RealDisk.create_dir_all(&self.doctor.log_dir())?;
        aside::move_aside(&self.doctor.dir, &self.doctor.log_dir())
    }

    /// Opens the directory for writing, with the backends that wrote it. The directory is unlocked for a moment.
    /// Writes fail on a full disk instead of waiting for space.
    ///
    /// # Errors
    /// See [`CompositeStorage::open`].
    pub fn into_storage(self) -> Result<Arc<CompositeStorage>> {
        let mut options = CompositeOptions::default();
        options.log.backend = self.layers.log;
        options.snapshot.backend = self.layers.snapshot;
        options.data.backend = self.layers.data;
        options.data.options = data_options();
        if let Ok(LogSource::Segments(log)) = &self.log
            && let Some(bytes) = log.segment_bytes()
        {
            options.log.options.segment_bytes = bytes;
        }
        let dir = self.doctor.dir.clone();
        drop(self);
        let storage = CompositeStorage::open(Arc::new(RealDisk), &dir, options, Arc::new(|| Duration::ZERO))?;
        storage.stop_waiting();
        Ok(storage)
    }
}

fn data_options() -> DataStoreOptions {
    DataStoreOptions {
        cache_bytes: CACHE_BYTES,
        write_buffer_bytes: WRITE_BUFFER_BYTES,
        max_bytes: u64::MAX,
        ..DataStoreOptions::default()
    }
}
