//! The writer lock of a store, which admits one writer at a time, and the cache that successive writers
//! share.

use std::sync::{Arc, Mutex, MutexGuard};

use super::index::Definition;
use super::{DataView, Keyspace, WriteBatch, index};
use crate::Result;
use crate::unpoisoned::Unpoisoned;

/// Cached index definitions; `None` if they must be read again.
type Known = Option<Arc<[Definition]>>;

/// Provides mutual exclusion between the writers of a store. Each store owns one.
#[derive(Debug, Default)]
pub struct WriterLock(Mutex<Known>);

impl WriterLock {
    /// Waits for the current writer, then acquires the lock.
    pub fn lock(&self) -> Writer<'_> {
        // Batches are atomic, so a writer that panicked left no intermediate state.
        Writer { lock: self, known: self.0.lock().unpoisoned() }
    }
}

/// Exclusive write access to a store, until dropped. It cannot be sent to another thread.
#[derive(Debug)]
pub struct Writer<'a> {
    lock: &'a WriterLock,
    known: MutexGuard<'a, Known>,
}

impl Writer<'_> {
    /// Panics if the writer belongs to another store, since it would then race with this store's writer.
    pub(super) fn assert_of(&self, lock: &WriterLock) {
        assert!(std::ptr::eq(self.lock, lock), "a writer must write to the store that it was acquired from");
    }

    /// Invalidates the cached definitions if the batch changes any.
    pub(super) fn wrote(&mut self, batch: &WriteBatch) {
        let mut keys = batch.operations.iter().filter(|(keyspace, ..)| *keyspace == Keyspace::Index);
        if keys.any(|(_, key, _)| index::is_definition(key)) {
            self.forget();
        }
    }

    /// Invalidates the cached definitions, for example after all data was replaced.
    pub(super) fn forget(&mut self) {
        *self.known = None;
    }

    /// Returns the secondary indexes of the store. `view` must show its current state.
    pub(super) fn indexes(&mut self, view: &dyn DataView) -> Result<Arc<[Definition]>> {
        if let Some(known) = &*self.known {
            return Ok(known.clone());
        }
        let read: Arc<[Definition]> = index::definitions(view)?.into();
        *self.known = Some(read.clone());
        Ok(read)
    }
}
