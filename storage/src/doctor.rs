//! Inspects the data directory of a stopped node. Reports corruption by file and offset, with possible
//! remedies.
//!
//! A check does not modify the directory. Data that only an engine can read is opened as a copy in a scratch
//! directory: tables are symlinked, and only the files that the engine writes to are copied. A check reads
//! every log frame, table and snapshot, so it takes as long as reading all the data.
//!
//! ```
//! use std::sync::Arc;
//! use odgm_storage::composite::{CompositeOptions, CompositeStorage};
//! use odgm_storage::disk::RealDisk;
//! use odgm_storage::doctor::Doctor;
//! use odgm_storage::log::GroupId;
//!
//! let (dir, scratch) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
//! let clock = Arc::new(|| std::time::Duration::ZERO);
//! let storage =
//!     CompositeStorage::open(Arc::new(RealDisk), dir.path(), CompositeOptions::default(), clock).unwrap();
//! storage.shard(GroupId(1), 1).unwrap();
//! storage.close().unwrap();
//! drop(storage);
//! let report = Doctor::open(dir.path(), scratch.path()).unwrap().check().unwrap();
//! assert!(report.is_healthy(), "{report:?}");
//! ```

mod backends;
mod contents;
mod finding;
mod log;
mod migrate;
mod repair;
mod replica;
mod report;
mod stopped_replica;

use std::path::{Path, PathBuf};

pub use contents::Contents;
pub use finding::{Finding, Part, Remedy, Severity};
pub use migrate::{Describe, LogMigration, ReplicaMigration};
pub use repair::Repair;
pub use report::{Checked, Report};
pub use stopped_replica::StoppedReplica;

use self::backends::Backends;
use crate::disk::{Disk, DiskLock, RealDisk};
use crate::{Error, Result};

/// The data directory of a stopped node, locked until this is dropped.
#[derive(Debug)]
pub struct Doctor {
    dir: PathBuf,
    scratch: PathBuf,
    _lock: Box<dyn DiskLock>,
}

impl Doctor {
    /// Locks a data directory. `scratch` must be an existing, empty directory outside it, with enough free
    /// space for the journals of the log and of one replica. The caller removes it.
    ///
    /// # Errors
    /// [`Error::Locked`] if a node is running on the directory; [`Error::NotFound`] if no node ever did.
    pub fn open(dir: &Path, scratch: &Path) -> Result<Self> {
        let dir = std::path::absolute(dir).map_err(|error| Error::io("find", dir, error))?;
        let lock = dir.join(crate::composite::LOCK);
        // Locking creates the lock file, so check first to leave an unrelated directory untouched.
        if !lock.exists() {
            return Err(Error::NotFound { what: format!("{}: the data of a node", dir.display()) });
        }
        let lock = RealDisk.lock(&lock)?;
        Ok(Doctor { dir, scratch: scratch.to_owned(), _lock: lock })
    }

    /// Reads all data and reports the findings.
    ///
    /// # Errors
    /// If the scratch directory is unusable or a directory cannot be listed. A problem with the data is
    /// reported as a [`Finding`], not as an error.
    pub fn check(&self) -> Result<Report> {
        let mut report = Report::default();
        let backends = Backends::find(&self.dir, &mut report)?;
        report.layers = backends.layers;
        log::check(&self.log_dir(), &self.scratch, &backends, &mut report)?;
        replica::check_all(&self.shards_dir(), &self.scratch, &backends, &mut report)?;
        report.findings.sort_by(|a, b| (a.severity, &a.path, a.offset).cmp(&(b.severity, &b.path, b.offset)));
        Ok(report)
    }

    /// The part of [`Doctor::check`] that reads the log.
    fn check_log(&self) -> Result<Report> {
        let mut report = Report::default();
        let backends = Backends::find(&self.dir, &mut report)?;
        log::check(&self.log_dir(), &self.scratch, &backends, &mut report)?;
        Ok(report)
    }

    fn log_dir(&self) -> PathBuf {
        self.dir.join(crate::composite::LOG)
    }

    fn shards_dir(&self) -> PathBuf {
        self.dir.join(crate::composite::SHARDS)
    }
}
