//! One generation of a store: a database that is active until an import replaces it. Its directory is removed
//! once it has been replaced and its last view is dropped.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use super::buffer::{Published, State};
use super::database::Database;
use super::inbox::Inbox;
use super::workarounds::batches::last_of_each_key;
use super::workarounds::shared_workers::{Member, SharedWorkers};
use super::write_behind::WriteBehind;
use crate::data::{Durability, WriteBatch};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// Excludes writes to a store, across all its generations.
pub(super) type Gate = Mutex<()>;

/// Closes the gate.
pub(super) fn close_gate(gate: &Gate) -> MutexGuard<'_, ()> {
    gate.lock().unpoisoned()
}

/// A database and the state that determines the lifetime of its directory.
pub(super) struct Generation {
    pub(super) number: u64,
    /// The job that flushes the buffer, and its state. Set once the store bypasses the journal.
    behind: OnceLock<(Member, Arc<WriteBehind>)>,
    published: Arc<Published>,
    db: Arc<Database>,
    gate: Arc<Gate>,
    /// Dropped last, when the database is closed.
    directory: Directory,
}

/// The directory of a generation.
struct Directory {
    path: PathBuf,
    retired: AtomicBool,
    /// Receives the request to remove the directory.
    inbox: Arc<Inbox>,
}

impl std::fmt::Debug for Generation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Generation")
            .field("number", &self.number)
            .field("db", &self.db)
            .finish_non_exhaustive()
    }
}

impl Generation {
    pub(super) fn new(number: u64, db: Arc<Database>, inbox: Arc<Inbox>, gate: Arc<Gate>) -> Arc<Self> {
        let directory = Directory { path: db.path().to_owned(), retired: AtomicBool::new(false), inbox };
        let published = Published::new(db.trees());
        Arc::new(Generation { number, behind: OnceLock::new(), published, db, gate, directory })
    }

    pub(super) fn db(&self) -> &Database {
        &self.db
    }

    /// Returns the state after the last complete batch.
    pub(super) fn state(&self) -> Arc<State> {
        self.published.get()
    }

    /// Sends all further batches to the buffer. The caller must hold the gate.
    pub(super) fn write_behind(&self, workers: &SharedWorkers) {
        self.behind.get_or_init(|| {
            let behind = Arc::new(WriteBehind::new(self.db.clone(), self.published.clone()));
            let flushed = behind.clone();
            let job = workers.add(move || match flushed.flush_requested() {
                // The write-buffer thread asks again while the store is open.
                Err(Error::Full { .. } | Error::Closed) => Ok(()),
                outcome => outcome,
            });
            (job, behind)
        });
    }

    pub(super) fn behind(&self) -> Option<&WriteBehind> {
        self.behind.get().map(|(_, behind)| &**behind)
    }

    /// Writes a batch. The caller must hold the gate.
    pub(super) fn write(&self, batch: WriteBatch, durability: Durability) -> Result<()> {
        match self.behind.get() {
            Some((job, behind)) => {
                job.check().and_then(|()| behind.check())?;
                self.published.write(batch);
            }
            None if batch.operations.is_empty() => {}
            None => {
                self.db.write(last_of_each_key(batch), durability)?;
                self.published.renew_snapshot(self.db.trees());
                return Ok(());
            }
        }
        if durability == Durability::Now { self.sync() } else { Ok(()) }
    }

    pub(super) fn sync(&self) -> Result<()> {
        if self.behind().is_some() { self.flush() } else { self.db.sync() }
    }

    /// Writes all rows that are in memory to tables, on this thread.
    ///
    /// # Errors
    /// [`Error::Full`] if there is no disk space for the tables. Nothing was started in that case.
    pub(super) fn flush(&self) -> Result<()> {
        self.behind().map_or_else(|| self.db.flush(), |behind| behind.flush_then(|| Ok(())))
    }

    /// Asks a worker to flush the buffer.
    pub(super) fn flush_soon(&self) {
        if let Some((job, behind)) = self.behind.get() {
            behind.request_flush();
            job.wake();
        }
    }

    /// Frees flushed memtables and merged tables that no view needs. Returns `false` without doing so if a
    /// write to the journal is in progress. Never waits for the gate, because its holder may be waiting for the
    /// calling thread.
    pub(super) fn release_memtables(&self) -> bool {
        let gate = self.behind().is_none().then(|| self.gate.try_lock()).transpose();
        gate.map(|_gate| self.published.forget_versions(self.db.trees())).is_ok()
    }

    /// Rewrites all tables, dropping data that no view needs, and removes the old tables.
    pub(super) fn compact(&self) -> Result<()> {
        let forget_versions = || {
            let _gate = close_gate(&self.gate);
            self.published.forget_versions(self.db.trees());
        };
        forget_versions();
        self.db.trees().compact()?;
        forget_versions();
        Ok(())
    }

    /// Schedules the directory for removal when the last reference is dropped.
    pub(super) fn retire(&self) {
        self.directory.retired.store(true, Ordering::Release);
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        if self.retired.load(Ordering::Acquire) {
            self.inbox.remove(std::mem::take(&mut self.path));
        }
    }
}
