//! The state that readers see: rows that exist only in memory, on top of a snapshot of the database.

use std::sync::{Arc, RwLock};

use bytes::Bytes;
use fjall::{Readable, Snapshot};
use imbl::OrdMap;

use super::values::ledger::Ledger;
use super::values::{self, KEYSPACES, ValueFiles};
use super::workarounds::trees::Trees;
use crate::Result;
use crate::data::{Keyspace, WriteBatch};
use crate::unpoisoned::Unpoisoned;

/// The number of rows of a keyspace that an estimate looks up.
const SAMPLED_ROWS: usize = 128;
/// Memory overhead of a row: two handles in a half-full node of the map, and their reference counts.
const ROW_OVERHEAD_BYTES: u64 = 160;

/// The newest value of each key; `None` marks a delete.
pub(super) type Changes = OrdMap<Bytes, Option<Bytes>>;

/// The result of consecutive batches. A copy shares the rows.
#[derive(Clone, Default)]
pub(super) struct Buffer {
    pub(super) changes: [Changes; 4],
    /// The memory that the rows use.
    pub(super) bytes: u64,
    /// Like `bytes`, but with the overwritten rows. It measures the work of repeating the batches.
    pub(super) written_bytes: u64,
}

impl Buffer {
    fn apply(&mut self, operations: impl IntoIterator<Item = (Keyspace, Bytes, Option<Bytes>)>) {
        let length = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len) as u64;
        for (keyspace, key, value) in operations {
            let (fixed, new) = (ROW_OVERHEAD_BYTES + key.len() as u64, length(&value));
            let old = self.changes[keyspace.slot()].insert(key, value);
            self.bytes = self.bytes + fixed + new - old.map_or(0, |old| fixed + length(&old));
            self.written_bytes += fixed + new;
        }
    }
}

/// The data after some batch.
#[derive(Clone)]
pub(super) struct State {
    pub(super) active: Buffer,
    /// The buffer that is being written to the database.
    pub(super) sealed: Option<Arc<Buffer>>,
    pub(super) snapshot: Arc<Snapshot>,
    /// The files that the snapshot lists.
    pub(super) values: ValueFiles,
}

impl State {
    pub(super) fn new(trees: &Trees) -> Result<Arc<Self>> {
        let snapshot = Arc::new(trees.db.snapshot());
        let values = ValueFiles::open(Ledger { trees, snapshot: &snapshot })?;
        Ok(Arc::new(State { active: Buffer::default(), sealed: None, snapshot, values }))
    }

    /// Returns a row of the snapshot as it was written, from an offset on.
    pub(super) fn resolve(
        &self,
        trees: &Trees,
        keyspace: Keyspace,
        stored: Bytes,
        from: usize,
    ) -> Result<Bytes> {
        self.values.resolve(Ledger { trees, snapshot: &self.snapshot }, keyspace, stored, from)
    }

    /// Returns the changes that override the snapshot, oldest first.
    pub(super) fn changes(&self, keyspace: Keyspace) -> impl DoubleEndedIterator<Item = &Changes> {
        let buffers = self.sealed.as_deref().into_iter().chain([&self.active]);
        buffers.map(move |buffer| &buffer.changes[keyspace.slot()]).filter(|changes| !changes.is_empty())
    }

    /// Returns the change of a key that overrides the snapshot.
    pub(super) fn change(&self, keyspace: Keyspace, key: &[u8]) -> Option<&Option<Bytes>> {
        self.changes(keyspace).rev().find_map(|changes| changes.get(key))
    }

    /// Returns whether a flush may remove value files, because there are deletes.
    pub(super) fn may_release_values(&self) -> bool {
        let mut rows =
            KEYSPACES.into_iter().flat_map(|keyspace| self.active.changes[keyspace.slot()].values());
        self.values.count() > 0 && rows.any(Option::is_none)
    }

    /// Estimates the stored bytes that the next flush makes dead, from a sample of its rows.
    pub(super) fn replaced_bytes(&self, trees: &Trees, tombstone_bytes: u64) -> u64 {
        let of = |keyspace: Keyspace| {
            let changes = &self.active.changes[keyspace.slot()];
            // An odd step meets both the heads and the values of objects.
            let step = (changes.len() / SAMPLED_ROWS) | 1;
            let sample = changes.iter().step_by(step).filter_map(|(key, change)| {
                let stored = self.snapshot.get(&trees.keyspaces[keyspace.slot()], key).ok()??;
                let tombstone =
                    if keyspace == Keyspace::Data && change.is_none() { tombstone_bytes } else { 0 };
                Some(values::start(keyspace, Bytes::copy_from_slice(&stored))?.len as u64 + tombstone)
            });
            sample.sum::<u64>() * step as u64
        };
        KEYSPACES.into_iter().map(of).sum()
    }

    fn renew_snapshot(&mut self, trees: &Trees) -> Arc<Snapshot> {
        std::mem::replace(&mut self.snapshot, Arc::new(trees.db.snapshot()))
    }

    /// Returns the memory that both buffers use.
    pub(super) fn bytes(&self) -> u64 {
        self.active.bytes + self.sealed.as_ref().map_or(0, |sealed| sealed.bytes)
    }
}

/// The state after the last complete batch. It is copied on write while a view holds it.
pub(super) struct Published(RwLock<Arc<State>>);

impl Published {
    pub(super) fn new(trees: &Trees) -> Result<Arc<Self>> {
        // Fjall's watermark treats a snapshot with the sequence number 0 as absent (`gc` in `snapshot_tracker.rs`).
        trees.advance();
        Ok(Arc::new(Published(RwLock::new(State::new(trees)?))))
    }

    pub(super) fn get(&self) -> Arc<State> {
        self.0.read().unpoisoned().clone()
    }

    /// Adds a batch to the active buffer.
    pub(super) fn write(&self, mut batch: WriteBatch) {
        for (_, key, value) in &mut batch.operations {
            (*key, *value) = (detached(std::mem::take(key)), value.take().map(detached));
        }
        self.change(|state| state.active.apply(batch.operations));
    }

    /// Seals the active buffer. No buffer may be sealed already.
    pub(super) fn seal(&self) -> Arc<Buffer> {
        self.change(|state| {
            assert!(state.sealed.is_none(), "buffers are flushed one at a time");
            state.sealed.insert(Arc::new(std::mem::take(&mut state.active))).clone()
        })
    }

    /// Makes the sealed buffer active again, with the batches since on top.
    pub(super) fn unseal(&self) {
        self.change(|state| {
            let Some(sealed) = state.sealed.take() else { return };
            let written_bytes = sealed.written_bytes + state.active.written_bytes;
            let later = std::mem::replace(&mut state.active, Arc::unwrap_or_clone(sealed));
            for keyspace in Keyspace::ALL {
                let rows = later.changes[keyspace.slot()].iter();
                state.active.apply(rows.map(|(key, value)| (keyspace, key.clone(), value.clone())));
            }
            state.active.written_bytes = written_bytes;
        });
    }

    /// Drops the sealed buffer, whose rows the database now has.
    pub(super) fn release_sealed(&self, trees: &Trees, values: ValueFiles) {
        drop(self.change(|state| {
            (state.renew_snapshot(trees), std::mem::replace(&mut state.values, values), state.sealed.take())
        }));
    }

    /// Frees the memtables and tables that no view needs.
    pub(super) fn forget_versions(&self, trees: &Trees) {
        trees.advance();
        // During a flush, the database may list other value files already.
        drop(self.change(|state| state.sealed.is_none().then(|| state.renew_snapshot(trees))));
        trees.forget_versions();
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        change(Arc::make_mut(&mut self.0.write().unpoisoned()))
    }
}

/// Returns bytes that keep no larger allocation alive, such as their entire source message.
fn detached(value: Bytes) -> Bytes {
    // This copies only what is shared or not at the start of its allocation.
    let owned = Vec::from(value);
    if owned.capacity() - owned.len() <= owned.len() / 16 {
        owned.into()
    } else {
        Bytes::copy_from_slice(&owned)
    }
}
