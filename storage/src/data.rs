//! The data layer: ordered keyspaces of one shard replica, written in atomic batches and read
//! through consistent views.
//!
//! Each shard has one writer at a time: [`ApplicationDataStorage::write`] and [`Transaction`] acquire the
//! store's writer lock. Readers and the writer never block each other. A read transaction is a [`DataView`];
//! a write transaction is a [`Transaction`], which is the same for every store. Derived rows are stored in
//! [`Keyspace::Index`]: those of [`expiry`] and [`index`] start with a byte below [`RESERVED_PREFIX_END`],
//! and all other first bytes belong to the layers above.
//!
//! Shards use views, batches, imports, checkpoints, and the rows of [`expiry`] and [`index`]. Transactions
//! and indexes that the store maintains itself are used only by tests and `odgm bench storage`.

mod batch;
pub mod checkpoint;
pub mod expiry;
pub mod fjall;
pub(crate) mod hole;
pub mod index;
pub mod memory;
mod merge;
pub mod options;
pub mod page;
pub mod spill;
pub mod statistics;
pub mod stream;
#[cfg(feature = "testing")]
pub mod suite;
pub mod transaction;
mod writer;

use std::fmt::Debug;
use std::io::{Read, Write};
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use crate::Result;
use crate::log::RaftLogStorage;

pub use batch::{Durability, MAX_KEY_BYTES, MAX_VALUE_BYTES, WriteBatch};
pub use checkpoint::{CheckpointManifest, CheckpointRequest};
pub use fjall::{FjallData, FjallEngine, MAX_REFERENCES, MIN_PAYLOAD_BYTES, Payloads};
pub use memory::MemoryData;
pub use options::DataStoreOptions;
pub use page::{Cursor, Page, Select};
pub use statistics::{Churn, DataStatistics, OperationCounts};
pub use transaction::{Swap, Transaction};
pub use writer::{Writer, WriterLock};

/// The ordered keyspaces of a shard replica. Their on-disk names must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub enum Keyspace {
    /// Objects and their entries.
    Data = 1,
    /// Derived rows: secondary indexes, expiries, remembered requests.
    Index = 2,
    /// The retained history of changes.
    History = 3,
    /// Applied position, membership and counters.
    Meta = 4,
}

impl Keyspace {
    /// All keyspaces, in export order.
    pub const ALL: [Keyspace; 4] = [Keyspace::Data, Keyspace::Index, Keyspace::History, Keyspace::Meta];

    /// Returns the index of the keyspace in [`Keyspace::ALL`].
    pub(crate) const fn slot(self) -> usize {
        self as usize - 1
    }
}

/// The direction of a scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// Ascending key order.
    Forward,
    /// Descending key order.
    Backward,
}

/// A key and its value, as returned by scans.
pub type Row = (Bytes, Bytes);

/// A row up to its first [payload](fjall::Payloads) that would take a further read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowStart {
    /// The first bytes, which for most rows are all.
    pub bytes: Bytes,
    /// The length of the whole row.
    pub len: usize,
}

impl RowStart {
    /// Returns the number of bytes that are missing.
    pub fn unread(&self) -> usize {
        self.len - self.bytes.len()
    }
}

impl From<Bytes> for RowStart {
    fn from(bytes: Bytes) -> Self {
        RowStart { len: bytes.len(), bytes }
    }
}

/// Keys with the starts of their rows.
pub type RowStarts<'a> = Box<dyn Iterator<Item = Result<(Bytes, RowStart)>> + Send + 'a>;

/// Keys of [`Keyspace::Index`] whose first byte is below this belong to the data layer itself.
pub const RESERVED_PREFIX_END: u8 = 0x20;

/// The data of one shard replica.
pub trait ApplicationDataStorage: Send + Sync + Debug {
    /// Returns a consistent view of the current state of all keyspaces. Takes microseconds. A view keeps old
    /// versions on disk, so drop it soon.
    fn view(&self) -> Box<dyn DataView>;

    /// Waits until no other writer is active, and excludes other writers until the guard is dropped. The
    /// thread that holds the guard deadlocks if it calls [`ApplicationDataStorage::write`] or installs an
    /// import or a checkpoint. Checkpoints, flushes and readers are not excluded.
    fn lock_writer(&self) -> Writer<'_>;

    /// Applies a batch atomically. It is visible to all views taken afterwards. `writer` must belong to this
    /// store. Rows are written as given: the derived rows of [`expiry`] and [`index`] must already be in the
    /// batch, which [`Transaction`] ensures.
    ///
    /// # Errors
    /// [`crate::Error::TooLarge`] if a key or value exceeds the limits, or if the memory store would exceed
    /// its capacity; nothing is changed. Any other failed write poisons the layer, which then rejects all
    /// writes.
    fn write_as(&self, writer: &mut Writer<'_>, batch: WriteBatch, durability: Durability) -> Result<()>;

    /// Acquires the writer lock and calls [`ApplicationDataStorage::write_as`].
    ///
    /// # Errors
    /// See [`ApplicationDataStorage::write_as`].
    fn write(&self, batch: WriteBatch, durability: Durability) -> Result<()> {
        self.write_as(&mut self.lock_writer(), batch, durability)
    }

    /// Declares that the caller has a log from which it can repeat its batches. Until the store is closed, a
    /// [`Durability::Later`] batch may then stay in memory, and a process crash loses all batches after some point.
    /// Waits for the writer lock.
    fn write_behind(&self) {}

    /// Makes a log that nothing else writes the journal of this store, until it is closed. First repeats the batches
    /// that the log holds from an earlier open, so a store that has had a log must be given it before it is read. Its
    /// data can then no longer be replaced by an import or a checkpoint. Waits for the writer lock.
    ///
    /// # Errors
    /// [`crate::Error::Full`] if the earlier journal cannot be flushed; the store then keeps using it.
    /// [`crate::Error::Corrupt`] if batches are missing.
    fn journal_in(&self, _log: Arc<dyn RaftLogStorage>) -> Result<()> {
        Ok(())
    }

    /// Blocks until all batches written so far would survive a power failure.
    fn sync(&self) -> Result<()>;

    /// Starts replacing all data with an exported stream; see [`DataImport`].
    fn import(&self) -> Result<Box<dyn DataImport>>;

    /// Returns the size on disk or in memory, in bytes.
    fn size_bytes(&self) -> u64;

    /// Returns statistics on the contents, and on the operations since the store was opened.
    fn statistics(&self) -> DataStatistics;

    /// Returns the write volume since the store was opened, without blocking. Zero for a store that keeps no
    /// obsolete rows.
    fn churn(&self) -> Churn {
        Churn::default()
    }

    /// Returns the approximate disk usage of the rows in bytes, including deleted and overwritten ones. Zero
    /// for an in-memory store.
    ///
    /// # Errors
    /// If the files cannot be listed.
    fn stored_bytes(&self) -> Result<u64> {
        Ok(0)
    }

    /// Flushes data that is only in memory and in a journal to its permanent location. The data is durable on
    /// return.
    fn flush(&self) -> Result<()>;

    /// Rewrites the data, dropping deleted and overwritten rows that no view needs. Takes as long as reading
    /// and writing all data once, but needs free space only for one step; reads and writes continue meanwhile.
    fn compact(&self) -> Result<()>;

    /// Reclaims disk space that no longer holds data, without rewriting any. Existing views are unaffected.
    ///
    /// # Errors
    /// Any disk error. The store continues unchanged.
    fn give_back(&self) -> Result<()> {
        Ok(())
    }

    /// Stops background work and syncs. Later calls fail.
    fn close(&self) -> Result<()>;
}

/// A consistent view: a read transaction.
pub trait DataView: Send + Sync {
    /// Returns the value of a key.
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>>;

    /// Like [`DataView::get`], but reads no large payload.
    fn get_start(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<RowStart>> {
        Ok(self.get(keyspace, key)?.map(RowStart::from))
    }

    /// Returns the value of a key from an offset on, and reads no large payload before it.
    fn get_from(&self, keyspace: Keyspace, key: &[u8], offset: usize) -> Result<Option<Bytes>> {
        Ok(self.get(keyspace, key)?.map(|row| row.slice(offset.min(row.len())..)))
    }

    /// Like [`DataView::scan`], but reads no large payload.
    fn scan_starts<'a>(
        &'a self,
        keyspace: Keyspace,
        from: Bound<Bytes>,
        to: Bound<Bytes>,
        direction: Direction,
    ) -> RowStarts<'a> {
        Box::new(self.scan(keyspace, from, to, direction).map(|row| row.map(|(key, row)| (key, row.into()))))
    }

    /// Returns a stand-in for the concatenation of `before`, the row of a key of [`Keyspace::Data`], and `after`. It refers to
    /// the payload of that row without reading it. It is valid only as a row of [`Keyspace::History`] in the batch that
    /// directly follows this view. Returns `None` if the caller has to copy the row.
    fn splice(&self, _before: &[u8], _key: &[u8], _after: &[u8]) -> Result<Option<Bytes>> {
        Ok(None)
    }

    /// Returns whether a key exists.
    fn exists(&self, keyspace: Keyspace, key: &[u8]) -> Result<bool> {
        Ok(self.get(keyspace, key)?.is_some())
    }

    /// Returns the values of several keys in the order requested. Reads them in key order.
    fn multi_get(&self, keyspace: Keyspace, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>> {
        let mut order: Vec<usize> = (0..keys.len()).collect();
        order.sort_unstable_by_key(|&at| &keys[at]);
        let mut values = vec![None; keys.len()];
        for at in order {
            values[at] = self.get(keyspace, &keys[at])?;
        }
        Ok(values)
    }

    /// Iterates lazily over the rows between the bounds, in bounded memory.
    fn scan<'a>(
        &'a self,
        keyspace: Keyspace,
        from: Bound<Bytes>,
        to: Bound<Bytes>,
        direction: Direction,
    ) -> Box<dyn Iterator<Item = Result<Row>> + Send + 'a>;

    /// Returns a page of rows and the start of the next page.
    fn page(&self, keyspace: Keyspace, select: &Select) -> Result<Page> {
        let (from, to) = select.bounds();
        Page::gather(self.scan(keyspace, from, to, select.direction), select)
    }

    /// Writes all keyspaces as one ordered, engine-independent stream, in bounded memory.
    fn export(&self, into: &mut dyn Write) -> Result<()>;
}

/// A pending replacement of all data. The old data is served until `finish`. Dropping the import leaves
/// nothing behind.
pub trait DataImport: Send {
    /// Reads a complete stream written by [`DataView::export`], in bounded memory.
    fn read(&mut self, from: &mut dyn Read) -> Result<()>;

    /// Switches to the imported data, atomically even across a crash. The data is durable and visible on
    /// return.
    fn finish(self: Box<Self>) -> Result<()>;
}

/// A store that can checkpoint its state without copying, and restore such a checkpoint.
pub trait SnapshotCapableStorage: ApplicationDataStorage {
    /// Calls [`SnapshotCapableStorage::checkpoint_as`] without an id, a position or a time.
    ///
    /// # Errors
    /// See [`SnapshotCapableStorage::checkpoint_as`].
    fn checkpoint(&self, target: &Path) -> Result<CheckpointManifest> {
        self.checkpoint_as(target, &CheckpointRequest::default())
    }

    /// Creates a checkpoint of the current state in `target`, a directory that must not exist yet. It is
    /// durable on return. On the store's file system the files are hard-linked, and on another file system
    /// they are copied. Writes continue meanwhile.
    ///
    /// # Errors
    /// [`crate::Error::Options`] if `target` exists. A failed checkpoint leaves nothing under `target`.
    fn checkpoint_as(&self, target: &Path, request: &CheckpointRequest) -> Result<CheckpointManifest>;

    /// Opens a read-only view of a checkpoint created by this kind of store. Checks the size of every file
    /// against the manifest; the contents are verified as they are read.
    ///
    /// # Errors
    /// [`crate::Error::NotFound`] if there is no manifest; [`crate::Error::Corrupt`], naming the corrupt
    /// file.
    fn open_checkpoint(&self, target: &Path) -> Result<Box<dyn DataView>>;

    /// Reads every file of a checkpoint and verifies its checksum.
    ///
    /// # Errors
    /// See [`SnapshotCapableStorage::open_checkpoint`].
    fn verify_checkpoint(&self, target: &Path) -> Result<CheckpointManifest>;

    /// Verifies a checkpoint and replaces the store's data with it, atomically even across a crash. The data
    /// is durable and visible on return. The checkpoint is not modified, and nothing is copied within one
    /// file system. Existing views are unaffected. Waits for the writer lock.
    ///
    /// # Errors
    /// See [`SnapshotCapableStorage::verify_checkpoint`]. On these errors nothing is changed.
    fn restore(&self, checkpoint: &Path) -> Result<CheckpointManifest>;
}

/// Returns whether no key can lie between the bounds. The standard library's maps panic on such ranges.
pub(crate) fn is_empty_range(from: &Bound<Bytes>, to: &Bound<Bytes>) -> bool {
    match (from, to) {
        (Bound::Included(from), Bound::Included(to)) => from > to,
        (Bound::Included(from) | Bound::Excluded(from), Bound::Included(to) | Bound::Excluded(to)) => {
            from >= to
        }
        _ => false,
    }
}
