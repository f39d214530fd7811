//! The write path of a store. A batch goes to a journal and to the buffer, and a flush turns the buffer into tables.
//! After a crash, the tables hold exactly the batches up to some flush, and the journal repeats the others.
//!
//! The journal is the node's log ([`LogJournal`]), the caller's own log, or the [legacy](super::legacy) files.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use super::buffer::{Buffer, Published};
use super::database::Database;
use super::legacy::{self, LegacyJournal};
use super::log_journal::LogJournal;
use super::policy::Goal;
use super::policy::tiers::MERGE_RUNS;
use super::values::ledger::Ledger;
use super::values::{Collect, Separation, ValueFiles};
use super::workarounds::tables::{self, Atomicity};

use crate::data::{Durability, WriteBatch};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// Bytes written to an idle buffer at which it is flushed. A smaller one is cheaper to replay than to flush.
pub(super) const IDLE_REPLAY_BYTES: u64 = 1 << 20;
/// A flush takes about thirty syncs. While more stores than this are open, a small buffer is therefore left to its
/// journal at a close.
const FLUSHED_AT_CLOSE: usize = 64;

/// Journals and flushes the batches of one database.
pub(super) struct WriteBehind {
    db: Arc<Database>,
    published: Arc<Published>,
    /// Whether the store is closed. Locked during a flush, before `journals`.
    is_closed: Mutex<bool>,
    /// Locked while a batch is on its way to the buffer.
    journals: Mutex<Journals>,
    /// Cleared by every flush, so that a request made during one causes no second, small flush.
    is_requested: AtomicBool,
    failure: OnceLock<Error>,
    wake_maintenance: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

/// At most one of them is in use. With neither, the caller has a log.
struct Journals {
    legacy: LegacyJournal,
    log: Option<LogJournal>,
}

impl WriteBehind {
    pub(super) fn new(db: Arc<Database>, published: Arc<Published>) -> Result<Self> {
        let journals = Journals { legacy: LegacyJournal::open(db.path())?, log: None };
        Ok(WriteBehind {
            db,
            published,
            is_closed: Mutex::new(false),
            journals: Mutex::new(journals),
            is_requested: AtomicBool::new(false),
            failure: OnceLock::new(),
            wake_maintenance: OnceLock::new(),
        })
    }

    /// Fails once a flush or a merge has failed.
    pub(super) fn check(&self) -> Result<()> {
        self.failure.get().map_or(Ok(()), |error| Err(error.as_poison()))
    }

    /// Rejects all further writes, and returns their error.
    pub(super) fn poison(&self, error: Error) -> Error {
        self.failure.get_or_init(|| error).as_poison()
    }

    /// Sets what to call when a flush leaves enough runs for a merge.
    pub(super) fn on_many_runs(&self, wake: Box<dyn Fn() + Send + Sync>) {
        self.wake_maintenance.get_or_init(|| wake);
    }

    /// Returns whether a batch may refer to stored payloads. A journal must be readable without them.
    pub(super) fn takes_references(&self) -> bool {
        let journals = self.journals();
        journals.log.is_none() && !journals.legacy.is_in_use()
    }

    /// Returns whether the legacy journal was given up.
    pub(super) fn has_left_legacy(&self) -> bool {
        self.journals().legacy.is_left()
    }

    pub(super) fn has_log(&self) -> bool {
        self.journals().log.is_some()
    }

    /// Gives up the legacy journal. Returns `false` if that takes effect only with the next flush.
    pub(super) fn leave_legacy(&self) -> bool {
        let legacy = &mut self.journals().legacy;
        legacy.leave();
        !legacy.is_in_use()
    }

    /// Sends all further batches to the node's log. The caller must exclude writes.
    ///
    /// # Errors
    /// Those of a flush. The legacy journal then stays in use.
    pub(super) fn journal_in(&self, log: LogJournal) -> Result<()> {
        if self.journals().legacy.has_batches() {
            self.flush_then(|| Ok(()))?;
        }
        // A flush on another thread may not have removed the legacy files yet.
        let _no_flush = self.is_closed.lock().unpoisoned();
        self.check()?;
        let mut journals = self.journals();
        journals.legacy.leave();
        journals.log = Some(log);
        Ok(())
    }

    /// Adds the next batch that the node's log already has.
    pub(super) fn repeat(&self, batch: WriteBatch) {
        let mut journals = self.journals();
        journals.log.iter_mut().for_each(|log| log.last += 1);
        self.published.write(batch);
    }

    /// Writes a batch. With a journal, it is durable before it is visible.
    pub(super) fn write(&self, batch: WriteBatch, durability: Durability) -> Result<()> {
        self.check()?;
        if !batch.operations.is_empty() {
            let mut journals = self.journals();
            let is_journaled = journals.log.is_some() || journals.legacy.is_in_use();
            match &mut *journals {
                Journals { log: Some(log), .. } => log.append(&batch, durability, self.db.space())?,
                Journals { legacy, .. } if is_journaled => legacy.append(&self.db, &batch, durability)?,
                Journals { .. } => {}
            }
            self.published.write(batch);
            if is_journaled {
                return Ok(());
            }
        }
        if durability == Durability::Now { self.sync() } else { Ok(()) }
    }

    /// Makes all batches so far durable.
    pub(super) fn sync(&self) -> Result<()> {
        let journals = self.journals();
        match &*journals {
            Journals { log: Some(log), .. } => log.sync(),
            Journals { legacy, .. } if legacy.is_in_use() => legacy.sync(),
            Journals { .. } => {
                drop(journals);
                self.flush_then(|| Ok(()))
            }
        }
    }

    pub(super) fn request_flush(&self) {
        self.is_requested.store(true, Ordering::Relaxed);
    }

    pub(super) fn flush_requested(&self) -> Result<()> {
        if self.is_requested.load(Ordering::Relaxed) { self.flush_then(|| Ok(())) } else { Ok(()) }
    }

    /// Writes all batches so far to tables, and calls `then` before any later batch can reach them.
    ///
    /// # Errors
    /// [`Error::Full`] if there is no disk space for the tables. Nothing has changed in that case.
    pub(super) fn flush_then<T>(&self, then: impl FnOnce() -> Result<T>) -> Result<T> {
        self.flush_collecting(None, then)
    }

    /// Flushes, and rewrites a few value files. Returns whether the files have changed.
    pub(super) fn rewrite_values(&self, collect: Collect) -> Result<bool> {
        let files = || {
            let values = &self.published.get().values;
            (values.next, values.count())
        };
        let before = files();
        self.flush_collecting(Some(collect), || Ok(files() != before))
    }

    /// Calls `change` while no flush runs and the memtables are empty. Unless the disk is full, its error poisons the store.
    pub(super) fn between_flushes(&self, change: impl FnOnce() -> Result<()>) -> Result<()> {
        let is_closed = self.is_closed.lock().unpoisoned();
        if *is_closed {
            return Err(Error::Closed);
        }
        self.check()?;
        if self.db.trees().memtable_bytes() > 0 {
            if !self.db.has_space_to_flush(0) {
                return Err(Error::Full { path: self.db.path().to_owned() });
            }
            self.db.trees().flush_memtables().map_err(|error| self.poison(error))?;
        }
        change().map_err(|error| if matches!(error, Error::Full { .. }) { error } else { self.poison(error) })
    }

    fn flush_collecting<T>(&self, collect: Option<Collect>, then: impl FnOnce() -> Result<T>) -> Result<T> {
        let is_closed = self.is_closed.lock().unpoisoned();
        if *is_closed {
            return Err(Error::Closed);
        }
        self.check()?;
        let bytes = self.published.get().bytes();
        if !self.db.has_space_to_flush(bytes) {
            return Err(Error::Full { path: self.db.path().to_owned() });
        }
        if bytes > 0 || collect.is_some() || self.journals().legacy.has_batches() {
            let as_needed = || Collect::For(Goal::new(self.db.space().measure(self.db.path()), false));
            if !self.add_tables(collect.unwrap_or_else(as_needed)).map_err(|error| self.poison(error))? {
                return Err(Error::Full { path: self.db.path().to_owned() });
            }
        }
        self.is_requested.store(false, Ordering::Relaxed);
        then()
    }

    /// Makes the batches durable without their log, if that is cheap and the disk has space. There must be no further
    /// writes.
    pub(super) fn close(&self, generation: u64, open_stores: usize) -> Result<()> {
        let is_small = self.published.get().active.written_bytes < IDLE_REPLAY_BYTES;
        // Fjall's replay would not release the payloads of the rows that it replaces.
        let has_values = self.published.get().values.count() > 0;
        let is_left_to_journal =
            if self.has_left_legacy() { is_small && open_stores > FLUSHED_AT_CLOSE } else { !has_values };
        let stored = if is_left_to_journal { Ok(()) } else { self.flush_then(|| Ok(())) };
        *self.is_closed.lock().unpoisoned() = true;
        match stored {
            Ok(()) | Err(Error::Full { .. }) => self.check()?,
            failed => return failed,
        }
        let legacy = &self.journals().legacy;
        if legacy.is_in_use() { legacy.close(generation) } else { Ok(()) }
    }

    /// Returns `false`, and keeps the buffer, if the disk has filled up meanwhile.
    fn add_tables(&self, collect: Collect) -> Result<bool> {
        let trees = self.db.trees();
        trees.flush_memtables()?;
        let unsynced = self.journals().legacy.unsynced();
        if let Some(path) = unsynced {
            let synced = std::fs::File::open(&path).and_then(|file| file.sync_data());
            synced.map_err(|error| Error::io("fsync", path, error))?;
        }
        let mut journals = self.journals();
        let (legacy, log) = (journals.legacy.seal()?, journals.log.clone());
        log.iter().for_each(|log| self.published.write(log.position_row()));
        let (buffer, sequence) = (self.published.seal(), trees.next_sequence());
        drop(journals);
        let atomicity = if legacy.is_empty() { Atomicity::Undo } else { Atomicity::Journal };
        let Some(values) = self.store(&buffer, sequence, atomicity, collect)? else {
            self.published.unseal();
            return Ok(false);
        };
        self.published.release_sealed(trees, values);
        legacy::remove(&legacy)?;
        log.map_or(Ok(()), |log| log.purge())?;
        trees.drop_deleted_history()?;
        self.published.forget_versions(trees);
        if let Some(wake) = self.wake_maintenance.get().filter(|_| trees.unmerged_runs() >= MERGE_RUNS) {
            wake();
        }
        Ok(true)
    }

    /// Writes a sealed buffer, and returns the value files that the database then lists. `None` if it does not fit.
    fn store(
        &self,
        buffer: &Buffer,
        sequence: u64,
        atomicity: Atomicity,
        collect: Collect,
    ) -> Result<Option<ValueFiles>> {
        let (trees, mut changes) = (self.db.trees(), buffer.changes.clone());
        let (snapshot, values) = (self.db.snapshot(), self.published.get().values.clone());
        let mut separation = Separation::new(Ledger { trees, snapshot: &snapshot }, values.clone());
        let mut write_files = || {
            // Without the undo file, the ledger changes after the rows. That is safe for releasing payloads, but not for adding.
            separation.separate(&mut changes, self.db.payloads().filter(|_| atomicity == Atomicity::Undo))?;
            separation.collect(collect, |bytes| self.db.space().claim(self.db.path(), bytes))?;
            separation.record(&mut changes);
            tables::write_runs(trees, &changes, sequence)
        };
        match write_files() {
            // A legacy journal cannot be unsealed.
            Err(Error::Full { .. }) if atomicity == Atomicity::Undo => {
                separation.abandon(&values);
                Ok(None)
            }
            runs => tables::add_runs(trees, runs?, atomicity).map(|()| Some(separation.commit())),
        }
    }

    fn journals(&self) -> MutexGuard<'_, Journals> {
        self.journals.lock().unpoisoned()
    }
}
