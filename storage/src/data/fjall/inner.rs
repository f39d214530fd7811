//! What a store shares with its imports: the generation that serves, and what excludes writers from each other.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock};

use super::engine::FjallEngine;
use super::generation::{Gate, Generation, close_gate};
use super::{journal, pointer};
use crate::data::statistics::Operations;
use crate::data::{Durability, Keyspace, WriteBatch, Writer, WriterLock};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// What the store shares with its imports.
#[derive(Debug)]
pub(super) struct Inner {
    pub(super) engine: Arc<FjallEngine>,
    pub(super) dir: PathBuf,
    /// `None` once closed.
    pub(super) serving: RwLock<Option<Arc<Generation>>>,
    /// Held while anything is written or the generation changes, so that a checkpoint can exclude it.
    pub(super) gate: Arc<Gate>,
    /// Held by a transaction from its begin on, so always taken before the gate.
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

    /// The generation to write to.
    pub(super) fn writable(&self) -> Result<Arc<Generation>> {
        match self.poison.get() {
            Some(cause) => Err(Error::Poisoned { cause: cause.clone() }),
            None => self.serving().ok_or(Error::Closed),
        }
    }

    /// Nothing is acknowledged after a failed write.
    pub(super) fn poison_on_error<T>(&self, outcome: Result<T>) -> Result<T> {
        if let Err(error) = &outcome {
            self.poison.get_or_init(|| error.to_string());
        }
        outcome
    }

    /// A number that no generation of this store ever had.
    pub(super) fn reserve_generation(&self) -> u64 {
        self.next_generation.fetch_add(1, Ordering::Relaxed)
    }

    /// Lets `next` serve; durable when it returns.
    pub(super) fn replace(&self, next: Arc<Generation>) -> Result<()> {
        let mut writer = self.writer.lock();
        let _gate = close_gate(&self.gate);
        self.serve(&mut writer, next)?;
        self.operations.installs.add(1);
        Ok(())
    }

    /// Excludes the other writers; taken before the gate.
    pub(super) fn lock_writer(&self) -> Writer<'_> {
        self.writer.lock()
    }

    /// As [`Inner::replace`], for a caller that has closed the gate.
    pub(super) fn serve(&self, writer: &mut Writer<'_>, next: Arc<Generation>) -> Result<()> {
        self.writable()?;
        match pointer::switch(&self.dir, next.number) {
            // There was no room for a new pointer: the old one stands.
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
            // What a failed write or sync left is in memory perhaps, and not on the disk: nobody may count on it.
            return Ok(());
        }
        generation.db().sync()?;
        match journal::newest_end(generation.db().path())? {
            Some(end) => pointer::mark_closed(&self.dir, generation.number, &end),
            None => Ok(()),
        }
    }

    pub(super) fn write(&self, batch: WriteBatch, durability: Durability) -> Result<()> {
        batch.validate()?;
        let batch = last_of_each_key(batch);
        let bytes =
            batch.operations.iter().map(|(_, key, value)| key.len() + value.as_ref().map_or(0, |v| v.len()));
        let bytes = bytes.sum::<usize>() as u64;
        let rows = batch.operations.iter().filter(|(keyspace, ..)| *keyspace == Keyspace::Data).count();
        let gate = close_gate(&self.gate);
        let generation = self.writable()?;
        let written = if batch.operations.is_empty() && durability == Durability::Now {
            generation.db().sync()
        } else {
            generation.write(batch, durability)
        };
        self.poison_on_error(written)?;
        drop(gate);
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.written_rows.fetch_add(rows as u64, Ordering::Relaxed);
        self.engine.buffers.written(bytes);
        Ok(())
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Err(error) = self.close() {
            tracing::warn!(%error, "a store was closed without its last sync");
        }
    }
}

/// Keeps the last operation on each key: in one fjall batch all have the same sequence number. Sorts the keys, too: a
/// memtable takes a key faster behind its neighbour.
fn last_of_each_key(mut batch: WriteBatch) -> WriteBatch {
    batch.operations.reverse();
    batch.operations.sort_by(|a, b| (a.0.slot(), &a.1).cmp(&(b.0.slot(), &b.1)));
    batch.operations.dedup_by(|a, b| (a.0, &a.1) == (b.0, &b.1));
    batch
}
