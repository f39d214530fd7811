//! State that a store shares with its imports: the active generation and the writer locks.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock};

use super::engine::FjallEngine;
use super::generation::Generation;
use super::retired::Retired;
use super::{pointer, values};

use crate::data::statistics::Operations;
use crate::data::{Durability, Keyspace, WriteBatch, WriterLock};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// State that the store shares with its imports.
#[derive(Debug)]
pub(super) struct Inner {
    pub(super) engine: Arc<FjallEngine>,
    pub(super) dir: PathBuf,
    /// `None` once closed.
    pub(super) serving: RwLock<Option<Arc<Generation>>>,
    /// Held during every write and generation switch, so that a close can exclude them.
    pub(super) gate: Mutex<()>,
    /// Held for the whole of a transaction, so it is always acquired before the gate.
    pub(super) writer: WriterLock,
    pub(super) operations: Arc<Operations>,
    /// See [`crate::data::Churn`].
    pub(super) written_bytes: AtomicU64,
    pub(super) written_rows: AtomicU64,
    pub(super) poison: OnceLock<String>,
    pub(super) next_generation: AtomicU64,
    pub(super) retired: Arc<Retired>,
}

impl Inner {
    pub(super) fn serving(&self) -> Option<Arc<Generation>> {
        self.serving.read().unpoisoned().clone()
    }

    /// Returns the generation to write to.
    pub(super) fn writable(&self) -> Result<Arc<Generation>> {
        match self.poison.get() {
            Some(cause) => Err(Error::Poisoned { cause: cause.clone() }),
            None => self.serving().ok_or(Error::Closed),
        }
    }

    /// Poisons the store on error, so that nothing is acknowledged after a failed write.
    pub(super) fn poison_on_error<T>(&self, outcome: Result<T>) -> Result<T> {
        if let Err(error) = &outcome {
            self.poison.get_or_init(|| error.to_string());
        }
        outcome
    }

    /// Returns a generation number that this store has never used.
    pub(super) fn reserve_generation(&self) -> u64 {
        self.next_generation.fetch_add(1, Ordering::Relaxed)
    }

    /// Makes `next` the active generation. Durable on return.
    pub(super) fn replace(&self, next: Arc<Generation>) -> Result<()> {
        let mut writer = self.writer.lock();
        let _gate = self.gate.lock().unpoisoned();
        let old = self.writable()?;
        if old.writes().has_log() {
            let reason = "its journal would no longer match the data".to_owned();
            return Err(Error::Refused { what: "replacing the data of a store", reason });
        }
        if old.writes().has_left_legacy() {
            next.write_behind();
        }
        match pointer::switch(&self.dir, next.number) {
            // There was no disk space for the new pointer, so the old one is still valid.
            Err(full @ Error::Full { .. }) if pointer::read(&self.dir)? != Some(next.number) => {
                return Err(full);
            }
            switched => self.poison_on_error(switched)?,
        }
        self.engine.buffers.register(&next);
        *self.serving.write().unpoisoned() = Some(next);
        self.engine.buffers.deregister(&old);
        old.retire(&self.retired);
        writer.forget();
        self.operations.installs.add(1);
        Ok(())
    }

    pub(super) fn close(&self) -> Result<()> {
        let _gate = self.gate.lock().unpoisoned();
        let taken = self.serving.write().unpoisoned().take();
        let Some(generation) = taken else { return Ok(()) };
        generation.maintenance().stop();
        self.retired.close();
        let open_stores = self.engine.buffers.deregister(&generation);
        if self.poison.get().is_some() {
            // After a failed write or sync, data may be in memory but not on disk. Do not record a clean
            // close.
            return Ok(());
        }
        generation.writes().close(generation.number, open_stores)
    }

    pub(super) fn write(&self, batch: WriteBatch, durability: Durability) -> Result<()> {
        batch.validate()?;
        for (keyspace, key, value) in &batch.operations {
            let value = value.as_deref().unwrap_or_default();
            if !(values::is_spliced(*keyspace, value) && self.writable()?.writes().takes_references()) {
                values::check_unreserved(*keyspace, key, value)?;
            }
        }
        let bytes = batch.bytes();
        let rows = batch.operations.iter().filter(|(keyspace, ..)| *keyspace == Keyspace::Data).count();
        let gate = self.gate.lock().unpoisoned();
        let generation = self.writable()?;
        self.poison_on_error(generation.writes().write(batch, durability))?;
        drop(gate);
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.written_rows.fetch_add(rows as u64, Ordering::Relaxed);
        self.engine.buffers.written(&generation, bytes);
        Ok(())
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Err(error) = self.close() {
            tracing::warn!(%error, "failed to sync a store on close");
        }
    }
}
