//! The stores of the collections that are kept in memory, and the budget that they share.
//!
//! The node keeps to the budget by shortening the history and refusing writes. A replica cannot refuse what its log or
//! another replica gives it, so far beyond the budget its rows move to a temporary store on disk. That store is as
//! volatile as the memory: the next open removes it.

use std::io::Read;
use std::ops::Bound::Unbounded;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock};

use super::stream::StreamReader;
use super::{
    ApplicationDataStorage, CheckpointManifest, CheckpointRequest, Churn, DataImport, DataStatistics,
    DataView, Direction, Durability, FjallData, FjallEngine, Keyspace, MemoryData, SnapshotCapableStorage,
    WriteBatch, Writer, WriterLock,
};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// The memory of all such stores of a node. It has no limit until one is set.
#[derive(Debug, Default)]
pub struct MemoryBudget {
    limit: AtomicU64,
    bytes: [AtomicU64; 4],
    stores: AtomicU64,
    spilled: AtomicU64,
}

/// A measurement of a [`MemoryBudget`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemoryUse {
    /// The budget in bytes.
    pub limit: Option<u64>,
    /// The bytes of each keyspace, in the order of [`Keyspace::ALL`].
    pub bytes: [u64; 4],
    /// The number of stores.
    pub stores: u64,
    /// The number of those that have moved to the disk.
    pub spilled: u64,
}

impl MemoryBudget {
    /// Sets the budget.
    pub fn set_limit(&self, bytes: u64) {
        self.limit.store(bytes, Ordering::Relaxed);
    }

    /// Returns the current use. Never blocks.
    pub fn measure(&self) -> MemoryUse {
        let load = |number: &AtomicU64| number.load(Ordering::Relaxed);
        MemoryUse {
            limit: Some(load(&self.limit)).filter(|limit| *limit > 0),
            bytes: self.bytes.each_ref().map(load),
            stores: load(&self.stores),
            spilled: load(&self.spilled),
        }
    }

    /// The writes that were admitted below the budget must not make a store spill.
    fn is_far_exceeded(&self) -> bool {
        let used = self.measure();
        used.limit.is_some_and(|limit| used.bytes.iter().sum::<u64>() > limit.saturating_add(limit / 2))
    }
}

/// The data of one replica.
#[derive(Debug)]
pub struct SpillingData(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    budget: Arc<MemoryBudget>,
    /// Without an engine, the rows stay in memory.
    engine: Option<Arc<FjallEngine>>,
    dir: PathBuf,
    writer: WriterLock,
    rows: RwLock<Arc<Rows>>,
}

/// The rows of a store, which the budget counts until they are dropped.
#[derive(Debug)]
struct Rows {
    place: Place,
    budget: Arc<MemoryBudget>,
    counted: [AtomicU64; 4],
}

#[derive(Debug)]
enum Place {
    Memory(MemoryData),
    Disk(Arc<FjallData>),
}

impl SpillingData {
    /// Creates an empty store that may use `dir`, and removes what an earlier one left there.
    ///
    /// # Errors
    /// Any disk error.
    pub fn new(budget: Arc<MemoryBudget>, engine: Option<Arc<FjallEngine>>, dir: PathBuf) -> Result<Self> {
        if dir.exists() {
            std::fs::remove_dir_all(&dir).map_err(|error| Error::io("remove", &dir, error))?;
        }
        let rows = RwLock::new(Rows::new(Place::Memory(MemoryData::new(u64::MAX)), &budget));
        budget.stores.fetch_add(1, Ordering::Relaxed);
        Ok(SpillingData(Arc::new(Shared { budget, engine, dir, writer: WriterLock::default(), rows })))
    }

    fn rows(&self) -> Arc<Rows> {
        self.0.rows.read().unpoisoned().clone()
    }
}

impl Shared {
    /// Writes a batch, and returns the rows on disk if they had to move there.
    fn write(&self, rows: &Rows, batch: WriteBatch) -> Result<Option<Arc<Rows>>> {
        rows.store().write(batch, Durability::Later)?;
        let Place::Memory(memory) = &rows.place else { return Ok(None) };
        let mut has_grown = false;
        for (slot, bytes) in memory.keyspace_bytes().into_iter().enumerate() {
            let before = rows.counted[slot].swap(bytes, Ordering::Relaxed);
            self.budget.bytes[slot].fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
            has_grown |= bytes > before;
        }
        let Some(engine) = self.engine.as_ref().filter(|_| has_grown && self.budget.is_far_exceeded()) else {
            return Ok(None);
        };
        tracing::warn!(dir = %self.dir.display(), "the collections in memory exceed their budget; moving a replica to the disk");
        let dir = self.dir.join(uuid::Uuid::new_v4().simple().to_string());
        let disk = Rows::new(Place::Disk(engine.open(&dir)?), &self.budget);
        disk.store().write_behind();
        let view = memory.view();
        for keyspace in Keyspace::ALL {
            for row in view.scan(keyspace, Unbounded, Unbounded, Direction::Forward) {
                disk.store().write(put(keyspace, row?), Durability::Later)?;
            }
        }
        Ok(Some(disk))
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.budget.stores.fetch_sub(1, Ordering::Relaxed);
    }
}

fn put(keyspace: Keyspace, (key, value): super::Row) -> WriteBatch {
    WriteBatch { operations: vec![(keyspace, key, Some(value))] }
}

impl Rows {
    fn new(place: Place, budget: &Arc<MemoryBudget>) -> Arc<Self> {
        budget.spilled.fetch_add(u64::from(matches!(place, Place::Disk(..))), Ordering::Relaxed);
        Arc::new(Rows { place, budget: budget.clone(), counted: Default::default() })
    }

    fn store(&self) -> &dyn SnapshotCapableStorage {
        match &self.place {
            Place::Memory(memory) => memory,
            Place::Disk(disk) => &**disk,
        }
    }
}

impl Drop for Rows {
    fn drop(&mut self) {
        for (total, counted) in self.budget.bytes.iter().zip(&self.counted) {
            total.fetch_sub(counted.load(Ordering::Relaxed), Ordering::Relaxed);
        }
        if let Place::Disk(disk) = &self.place {
            self.budget.spilled.fetch_sub(1, Ordering::Relaxed);
            disk.discard();
        }
    }
}

impl ApplicationDataStorage for SpillingData {
    fn view(&self) -> Box<dyn DataView> {
        self.rows().store().view()
    }

    fn lock_writer(&self) -> Writer<'_> {
        self.0.writer.lock()
    }

    fn write_as(&self, writer: &mut Writer<'_>, batch: WriteBatch, _: Durability) -> Result<()> {
        writer.assert_of(&self.0.writer);
        writer.wrote(&batch);
        if let Some(moved) = self.0.write(&self.rows(), batch)? {
            *self.0.rows.write().unpoisoned() = moved;
        }
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        Ok(())
    }

    fn import(&self) -> Result<Box<dyn DataImport>> {
        Ok(Box::new(Import { into: self.0.clone(), rows: None }))
    }

    fn size_bytes(&self) -> u64 {
        self.rows().store().size_bytes()
    }

    fn statistics(&self) -> DataStatistics {
        self.rows().store().statistics()
    }

    fn churn(&self) -> Churn {
        self.rows().store().churn()
    }

    fn stored_bytes(&self) -> Result<u64> {
        self.rows().store().stored_bytes()
    }

    fn flush(&self) -> Result<()> {
        self.rows().store().flush()
    }

    fn compact(&self) -> Result<()> {
        self.rows().store().compact()
    }

    fn close(&self) -> Result<()> {
        self.rows().store().close()
    }
}

impl SnapshotCapableStorage for SpillingData {
    fn checkpoint_as(&self, target: &Path, request: &CheckpointRequest) -> Result<CheckpointManifest> {
        self.rows().store().checkpoint_as(target, request)
    }

    fn open_checkpoint(&self, target: &Path) -> Result<Box<dyn DataView>> {
        self.rows().store().open_checkpoint(target)
    }

    fn verify_checkpoint(&self, target: &Path) -> Result<CheckpointManifest> {
        self.rows().store().verify_checkpoint(target)
    }

    fn restore(&self, checkpoint: &Path) -> Result<CheckpointManifest> {
        self.0.writer.lock().forget();
        self.rows().store().restore(checkpoint)
    }
}

struct Import {
    into: Arc<Shared>,
    rows: Option<Arc<Rows>>,
}

impl DataImport for Import {
    fn read(&mut self, from: &mut dyn Read) -> Result<()> {
        self.rows = None;
        let mut rows = Rows::new(Place::Memory(MemoryData::new(u64::MAX)), &self.into.budget);
        let mut stream = StreamReader::new(from);
        for keyspace in Keyspace::ALL {
            while let Some((key, value)) = stream.row(keyspace)? {
                let row = (key.to_vec().into(), value.to_vec().into());
                rows = self.into.write(&rows, put(keyspace, row))?.unwrap_or(rows);
            }
        }
        stream.finish().map(|()| self.rows = Some(rows))
    }

    fn finish(self: Box<Self>) -> Result<()> {
        let rows = self.rows.ok_or_else(|| Error::NotFound { what: "an imported stream".to_owned() })?;
        let mut writer = self.into.writer.lock();
        *self.into.rows.write().unpoisoned() = rows;
        writer.forget();
        Ok(())
    }
}
