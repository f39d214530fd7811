//! One generation of a store: a database that is active until an import replaces it. Its directory is removed
//! once it has been replaced and its last view is dropped.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use fjall::Snapshot;

use super::database::Database;
use super::inbox::Inbox;
use super::workarounds::batches::PublishedSnapshot;
use crate::Result;
use crate::data::{Durability, WriteBatch};
use crate::unpoisoned::Unpoisoned;

/// Excludes writes to a store, across all its generations.
pub(super) type Gate = Mutex<()>;

/// Closes the gate.
pub(super) fn close_gate(gate: &Gate) -> MutexGuard<'_, ()> {
    gate.lock().unpoisoned()
}

/// A database and the state that determines the lifetime of its directory.
pub(super) struct Generation {
    pub(super) number: u64,
    /// `None` only during drop, like `db`.
    published: Option<PublishedSnapshot>,
    db: Option<Arc<Database>>,
    gate: Arc<Gate>,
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
        let published = Some(PublishedSnapshot::new(db.snapshot()));
        Arc::new(Generation { number, published, db: Some(db), gate, retired: AtomicBool::new(false), inbox })
    }

    pub(super) fn db(&self) -> &Database {
        self.db.as_ref().expect("only drop takes the database")
    }

    /// Returns the state after the last complete batch.
    pub(super) fn snapshot(&self) -> Snapshot {
        self.published().get()
    }

    fn published(&self) -> &PublishedSnapshot {
        self.published.as_ref().expect("only drop takes the snapshot")
    }

    /// Writes a batch without duplicate keys. The caller must hold the gate.
    pub(super) fn write(&self, batch: WriteBatch, durability: Durability) -> Result<()> {
        self.db().write(batch, durability)?;
        self.publish();
        Ok(())
    }

    fn publish(&self) {
        self.published().publish(self.db().snapshot());
    }

    /// Frees flushed memtables and merged tables that no view needs. Returns `false` without doing so if a
    /// write is in progress. Never waits for the gate, because its holder may be waiting for the calling
    /// thread.
    pub(super) fn release_memtables(&self) -> bool {
        self.gate.try_lock().map(|gate| self.forget_versions(&gate)).is_ok()
    }

    /// Rewrites all tables, dropping data that no view needs, and removes the old tables.
    pub(super) fn compact(&self) -> Result<()> {
        self.forget_versions(&close_gate(&self.gate));
        self.db().trees().compact()?;
        self.forget_versions(&close_gate(&self.gate));
        Ok(())
    }

    fn forget_versions(&self, _gate: &MutexGuard<'_, ()>) {
        self.db().trees().advance();
        self.publish();
        self.db().trees().forget_versions();
    }

    /// Schedules the directory for removal when the last reference is dropped.
    pub(super) fn retire(&self) {
        self.retired.store(true, Ordering::Release);
    }
}

impl Drop for Generation {
    fn drop(&mut self) {
        let Some(db) = self.db.take() else { return };
        let path = db.path().to_owned();
        self.published = None;
        drop(db);
        if self.retired.load(Ordering::Acquire) {
            self.inbox.remove(path);
        }
    }
}
