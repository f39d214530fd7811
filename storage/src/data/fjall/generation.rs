//! One generation of a store: a database that is active until an import replaces it. Its directory is removed
//! once it has been replaced and its last view is dropped.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use super::buffer::{Published, State};
use super::database::{Database, Workers};
use super::inbox::Inbox;
use super::maintenance::Maintenance;
use super::policy::tiers::MERGE_RUNS;
use super::retired::Retired;
use super::workarounds::shared_workers::Member;
use super::write_behind::WriteBehind;
use crate::{Error, Result};

/// A database and the state that determines the lifetime of its directory.
pub(super) struct Generation {
    pub(super) number: u64,
    /// The job that flushes the buffer.
    flushes: Member,
    /// The job that runs `maintenance`.
    steps: Member,
    maintenance: Arc<Maintenance>,
    writes: Arc<WriteBehind>,
    published: Arc<Published>,
    db: Arc<Database>,
    /// Dropped last, when the database is closed.
    directory: Directory,
}

/// The directory of a generation.
struct Directory {
    path: PathBuf,
    /// Set once the generation is replaced.
    retired: OnceLock<Arc<Retired>>,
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
    pub(super) fn new(
        number: u64,
        db: Arc<Database>,
        inbox: Arc<Inbox>,
        workers: &Workers,
    ) -> Result<Arc<Self>> {
        let directory = Directory { path: db.path().to_owned(), retired: OnceLock::new(), inbox };
        let published = Published::new(db.trees())?;
        published.get().values.remove_unlisted(db.path())?;
        let writes = Arc::new(WriteBehind::new(db.clone(), published.clone())?);
        let maintenance = Arc::new(Maintenance::new(db.clone(), published.clone(), writes.clone()));
        let maintained = maintenance.clone();
        let steps = workers.merges.add(move || maintained.run());
        writes.on_many_runs(steps.waker());
        // The previous process may have exited before a merge.
        if db.trees().unmerged_runs() >= MERGE_RUNS {
            steps.wake();
        }
        let flushed = writes.clone();
        let flushes = workers.flushes.add(move || match flushed.flush_requested() {
            // The write-buffer thread asks again while the store is open.
            Err(Error::Full { .. } | Error::Closed) => Ok(()),
            outcome => outcome,
        });
        Ok(Arc::new(Generation { number, flushes, steps, maintenance, writes, published, db, directory }))
    }

    pub(super) fn db(&self) -> &Database {
        &self.db
    }

    pub(super) fn writes(&self) -> &WriteBehind {
        &self.writes
    }

    /// Returns the state after the last complete batch.
    pub(super) fn state(&self) -> Arc<State> {
        self.published.get()
    }

    /// Leaves the journaling to the caller.
    pub(super) fn write_behind(&self) {
        if !self.writes.leave_legacy() {
            self.flush_soon();
        }
    }

    /// Writes all rows that are in memory to tables, on this thread.
    ///
    /// # Errors
    /// [`Error::Full`] if there is no disk space for the tables. Nothing has changed in that case.
    pub(super) fn flush(&self) -> Result<()> {
        self.writes.flush_then(|| Ok(()))
    }

    /// Asks a worker to flush the buffer.
    pub(super) fn flush_soon(&self) {
        self.writes.request_flush();
        self.flushes.wake();
    }

    /// Removes the replaced tables that no view needs.
    pub(super) fn release_tables(&self) {
        self.published.forget_versions(self.db.trees());
    }

    /// Returns the size of the tables, the value files and the buffers.
    pub(super) fn size_bytes(&self) -> u64 {
        let state = self.state();
        self.db.size_bytes() + state.values.bytes + state.bytes()
    }

    pub(super) fn maintenance(&self) -> &Maintenance {
        &self.maintenance
    }

    /// Asks a worker to run the steps that are due.
    pub(super) fn maintain_soon(&self) {
        self.steps.wake();
    }

    /// Schedules the directory for removal when the last reference is dropped.
    pub(super) fn retire(&self, retired: &Arc<Retired>) {
        self.maintenance.stop();
        self.directory.retired.get_or_init(|| retired.clone());
    }
}

impl Drop for Generation {
    fn drop(&mut self) {
        self.maintenance.stop();
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        if let Some(retired) = self.retired.take() {
            retired.add(std::mem::take(&mut self.path));
            self.inbox.remove(retired);
        }
    }
}
