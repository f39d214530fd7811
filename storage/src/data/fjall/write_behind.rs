//! Turns the buffer of a store into tables, without the journal. After a crash, the database holds exactly the
//! batches up to some flush, and the caller repeats the others from its log.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use super::buffer::{Buffer, Published};
use super::database::{Database, SMALL_BYTES};
use super::pointer;
use super::workarounds::{journal, tables};
use crate::data::{Durability, Keyspace, WriteBatch};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// At a close, a smaller buffer goes to the journal. That takes one sync, where tables take about thirty.
const JOURNALED_BYTES: u64 = 1 << 20;

/// Flushes the buffer of one database.
pub(super) struct WriteBehind {
    db: Arc<Database>,
    published: Arc<Published>,
    /// Locked during a flush.
    journal: Mutex<Journal>,
    /// Cleared by every flush, so that a request made during one causes no second, small flush.
    is_requested: AtomicBool,
    failure: OnceLock<Error>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Journal {
    /// It may hold batches from before the buffer.
    InUse,
    /// It was truncated while fjall has it open, and must not be written again.
    Emptied,
    /// The clean-close marker describes it.
    Closed,
}

impl WriteBehind {
    pub(super) fn new(db: Arc<Database>, published: Arc<Published>) -> Self {
        WriteBehind {
            db,
            published,
            journal: Mutex::new(Journal::InUse),
            is_requested: AtomicBool::new(false),
            failure: OnceLock::new(),
        }
    }

    /// Fails once a flush or a merge has failed.
    pub(super) fn check(&self) -> Result<()> {
        self.failure.get().map_or_else(|| self.db.check(), |error| Err(error.as_poison()))
    }

    pub(super) fn request_flush(&self) {
        self.is_requested.store(true, Ordering::Relaxed);
    }

    pub(super) fn flush_requested(&self) -> Result<()> {
        if self.is_requested.load(Ordering::Relaxed) { self.flush_then(|| Ok(())) } else { Ok(()) }
    }

    /// Makes all batches so far durable, and calls `then` before any later batch can reach the database.
    ///
    /// # Errors
    /// [`Error::Full`] if there is no disk space for the tables. Nothing was started in that case.
    pub(super) fn flush_then<T>(&self, then: impl FnOnce() -> Result<T>) -> Result<T> {
        let mut journal = self.journal.lock().unpoisoned();
        if *journal == Journal::Closed {
            return Err(Error::Closed);
        }
        self.check()?;
        let bytes = self.published.get().bytes();
        if !self.db.has_space_to_flush(bytes) {
            return Err(Error::Full { path: self.db.path().to_owned() });
        }
        if *journal == Journal::InUse {
            self.db.flush()?;
            *journal = Journal::Emptied;
            self.fail_on_error(self.empty_journal())?;
        }
        if bytes > 0 {
            self.fail_on_error(self.add_tables(&self.published.seal()))?;
        }
        self.is_requested.store(false, Ordering::Relaxed);
        then()
    }

    /// Stores the buffer, if the disk has space for it. There must be no further writes.
    pub(super) fn close(&self) -> Result<()> {
        let stored = self.store_at_close();
        *self.journal.lock().unpoisoned() = Journal::Closed;
        stored
    }

    fn store_at_close(&self) -> Result<()> {
        let journal = self.journal.lock().unpoisoned();
        self.check()?;
        let bytes = self.published.get().bytes();
        if bytes == 0 || !self.db.has_space_to_flush(bytes) {
            return Ok(());
        }
        if *journal == Journal::Emptied
            || bytes >= JOURNALED_BYTES
            || self.db.stored_bytes()? >= SMALL_BYTES / 2
        {
            drop(journal);
            return self.flush_then(|| Ok(()));
        }
        let mut batch = WriteBatch::default();
        for (keyspace, changes) in Keyspace::ALL.into_iter().zip(&self.published.seal().changes) {
            batch
                .operations
                .extend(changes.iter().map(|(key, value)| (keyspace, key.clone(), value.clone())));
        }
        self.fail_on_error(self.db.write(batch, Durability::Later))?;
        self.published.release_sealed(self.db.trees());
        Ok(())
    }

    fn empty_journal(&self) -> Result<()> {
        self.db.path().parent().map_or(Ok(()), pointer::remove_closed)?;
        journal::truncate_all(self.db.path())
    }

    fn add_tables(&self, buffer: &Buffer) -> Result<()> {
        let trees = self.db.trees();
        tables::add(trees, &buffer.changes)?;
        self.published.release_sealed(trees);
        // Fjall's own workers could merge the tables concurrently.
        if self.db.is_small() {
            trees.drop_deleted_history()?;
        }
        self.published.forget_versions(trees);
        self.db.merge_soon();
        Ok(())
    }

    fn fail_on_error(&self, outcome: Result<()>) -> Result<()> {
        outcome.map_err(|error| self.failure.get_or_init(|| error).as_poison())
    }
}
