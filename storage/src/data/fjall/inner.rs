//! State that a store shares with its imports: the active generation and the writer locks.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock};

use super::engine::FjallEngine;
use super::generation::{Gate, Generation, close_gate};
use super::pointer;
use super::workarounds::journal;
use crate::data::statistics::Operations;
use crate::data::{Durability, Keyspace, WriteBatch, Writer, WriterLock};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// State that the store shares with its imports.
#[derive(Debug)]
pub(super) struct Inner {
    pub(super) engine: Arc<FjallEngine>,
    pub(super) dir: PathBuf,
    /// `None` once closed.
    pub(super) serving: RwLock<Option<Arc<Generation>>>,
    /// Held during every write and generation switch, so that a checkpoint can exclude them.
    pub(super) gate: Arc<Gate>,
    /// Held for the whole of a transaction, so it is always acquired before the gate.
    pub(super) writer: WriterLock,
    /// Held while a checkpoint is taken.
    pub(super) checkpointing: Mutex<()>,
    pub(super) operations: Arc<Operations>,
    /// See [`crate::data::Churn`].
    pub(super) written_bytes: AtomicU64,
    pub(super) written_rows: AtomicU64,
    pub(super) poison: OnceLock<String>,
    pub(super) next_generation: AtomicU64,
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
        let _gate = close_gate(&self.gate);
        self.serve(&mut writer, next)?;
        self.operations.installs.add(1);
        Ok(())
    }

    /// Excludes other writers. Must be acquired before the gate.
    pub(super) fn lock_writer(&self) -> Writer<'_> {
        self.writer.lock()
    }

    /// Like [`Inner::replace`], for a caller that has closed the gate.
    pub(super) fn serve(&self, writer: &mut Writer<'_>, next: Arc<Generation>) -> Result<()> {
        if self.writable()?.behind().is_some() {
            next.write_behind(&self.engine.shared_workers.flushes);
        }
        match pointer::switch(&self.dir, next.number) {
            // There was no disk space for the new pointer, so the old one is still valid.
            Err(full @ Error::Full { .. }) if pointer::read(&self.dir)? != Some(next.number) => {
                return Err(full);
            }
            switched => self.poison_on_error(switched)?,
        }
        self.engine.buffers.register(&next);
        let mut serving = self.serving.write().unpoisoned();
        let old = serving.replace(next);
        drop(serving);
        if let Some(old) = old {
            self.engine.buffers.deregister(&old);
            old.retire();
        }
        writer.forget();
        Ok(())
    }

    pub(super) fn close(&self) -> Result<()> {
        let _gate = close_gate(&self.gate);
        let taken = self.serving.write().unpoisoned().take();
        let Some(generation) = taken else { return Ok(()) };
        self.engine.buffers.deregister(&generation);
        if self.poison.get().is_some() {
            // After a failed write or sync, data may be in memory but not on disk. Do not record a clean
            // close.
            return Ok(());
        }
        generation.behind().map_or(Ok(()), |behind| behind.close())?;
        generation.db().sync()?;
        match journal::newest_end(generation.db().path())? {
            Some(end) => pointer::mark_closed(&self.dir, generation.number, &end),
            None => Ok(()),
        }
    }

    pub(super) fn write(&self, batch: WriteBatch, durability: Durability) -> Result<()> {
        batch.validate()?;
        let bytes =
            batch.operations.iter().map(|(_, key, value)| key.len() + value.as_ref().map_or(0, |v| v.len()));
        let bytes = bytes.sum::<usize>() as u64;
        let rows = batch.operations.iter().filter(|(keyspace, ..)| *keyspace == Keyspace::Data).count();
        let gate = close_gate(&self.gate);
        let generation = self.writable()?;
        self.poison_on_error(generation.write(batch, durability))?;
        drop(gate);
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.written_rows.fetch_add(rows as u64, Ordering::Relaxed);
        self.engine.buffers.written(bytes);
        self.engine.buffers.buffered(&generation);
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
