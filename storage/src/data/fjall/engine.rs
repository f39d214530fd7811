//! What the stores of a node share: block cache, write buffers and their thread, workers for the small ones.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::thread::JoinHandle;

use super::database::{Database, Purpose, SMALL_BYTES, SharedCache};
use super::empty::EmptyDatabase;
use super::journal;
use super::memtables::WriteBuffers;
use super::shared_space::{SharedSpace, tree_bytes};
use super::shared_workers::SharedWorkers;
use crate::data::DataStoreOptions;
use crate::disk::Space;
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// The Fjall engine of a node.
///
/// ```
/// use odgm_storage::data::fjall::FjallEngine;
/// use odgm_storage::data::{ApplicationDataStorage, DataStoreOptions, Durability, Keyspace, WriteBatch};
///
/// let dir = tempfile::tempdir().unwrap();
/// let engine = FjallEngine::new(&DataStoreOptions::default()).unwrap();
/// let shard = engine.open(&dir.path().join("shard-1")).unwrap();
/// let mut batch = WriteBatch::default();
/// batch.put(Keyspace::Data, "key", "value");
/// shard.write(batch, Durability::Later).unwrap();
/// assert_eq!(shard.view().get(Keyspace::Data, b"key").unwrap().unwrap(), "value");
/// ```
#[derive(Debug)]
pub struct FjallEngine {
    cache: SharedCache,
    pub(super) buffers: Arc<WriteBuffers>,
    pub(super) room: Arc<SharedSpace>,
    /// Checkpoints that a view holds open: a directory can be open once.
    checkpoints: Mutex<HashMap<PathBuf, Weak<Database>>>,
    workers: usize,
    shared_workers: SharedWorkers,
    /// Made with the first new database.
    empty: OnceLock<EmptyDatabase>,
    thread: Option<JoinHandle<()>>,
}

impl FjallEngine {
    /// Starts the engine.
    ///
    /// # Errors
    /// [`Error::Options`], or [`Error::Io`] when no thread can be started.
    pub fn new(options: &DataStoreOptions) -> Result<Arc<Self>> {
        options.validate()?;
        let shared_workers = SharedWorkers::start()?;
        let room = Arc::<SharedSpace>::default();
        let buffers = WriteBuffers::new(options.write_buffer_bytes, room.clone());
        let thread = std::thread::Builder::new()
            .name("write-buffers".to_owned())
            .spawn({
                let buffers = buffers.clone();
                move || buffers.run()
            })
            .map_err(|error| Error::io("start", "thread write-buffers", error))?;
        Ok(Arc::new(FjallEngine {
            cache: SharedCache::new(options.cache_bytes),
            buffers,
            room,
            checkpoints: Mutex::default(),
            workers: options.worker_threads,
            shared_workers,
            empty: OnceLock::new(),
            thread: Some(thread),
        }))
    }

    /// Bytes that all memtables of the node take, as last measured, with what was written since.
    pub fn memtable_bytes(&self) -> u64 {
        self.buffers.held_bytes()
    }

    /// From now on writes that find no room on the disk wait for some, and don't fail: a node that watches the room
    /// ([`FjallEngine::flush_bytes`], [`FjallEngine::merge_bytes`]) never comes to that by its own data.
    pub fn wait_for_room(&self) {
        self.room.hold_back();
    }

    /// From now on an import that takes more than it gives back leaves so many bytes of the disk free.
    pub fn keep_free(&self, bytes: u64) {
        self.room.keep(bytes);
    }

    /// From now on this much of the free space that the file system reports does not count: a quota withholds it.
    pub fn set_withheld(&self, withheld: Space) {
        self.room.set_withheld(withheld);
    }

    /// Ends all waiting for room, now and later: those writes fail with [`Error::Closed`].
    pub fn stop_waiting(&self) {
        self.room.stop();
    }

    /// Bytes of memtables that have yet to be written to tables.
    pub fn flush_bytes(&self) -> u64 {
        self.buffers.pending_bytes()
    }

    /// What the largest merge of tables may write before it can remove what it read.
    pub fn merge_bytes(&self) -> u64 {
        self.buffers.merge_bytes()
    }

    /// Makes a database without rows in a directory that does not exist. The name of the directory is not durable yet.
    pub(super) fn make_empty(&self, path: &Path) -> Result<()> {
        if let Some(empty) = self.empty.get() {
            return empty.write(path);
        }
        drop(self.database(path)?);
        // At the second opening fjall removes files that it no longer needs. The copies are without them.
        drop(self.database(path)?);
        let _ = self.empty.set(EmptyDatabase::read(path)?);
        Ok(())
    }

    /// Opens a database with the workers that fit its size.
    pub(super) fn database(&self, path: &Path) -> Result<Arc<Database>> {
        let bytes = journal::stored_bytes(path)? + tree_bytes(path).sum::<u64>();
        // Only fjall's workers remove an older journal.
        if bytes >= SMALL_BYTES || journal::journals(path)?.len() > 1 {
            return self.large_database(path);
        }
        journal::mend_pointers(path)?;
        Database::open(path, &self.cache, &self.room, Purpose::ServeSmall(&self.shared_workers, bytes))
    }

    /// Opens a database with workers of its own.
    pub(super) fn large_database(&self, path: &Path) -> Result<Arc<Database>> {
        journal::mend_pointers(path)?;
        Database::open(path, &self.cache, &self.room, Purpose::Serve(self.workers))
    }

    /// The database of a checkpoint, shared by all that read it at the same time.
    pub(super) fn checkpoint(&self, path: &Path) -> Result<Arc<Database>> {
        let mut open = self.checkpoints.lock().unpoisoned();
        open.retain(|_, database| database.strong_count() > 0);
        if let Some(database) = open.get(path).and_then(Weak::upgrade) {
            return Ok(database);
        }
        journal::inspect(path)?;
        let database = Database::open(path, &self.cache, &self.room, Purpose::Read)?;
        open.insert(path.to_owned(), Arc::downgrade(&database));
        Ok(database)
    }
}

impl Drop for FjallEngine {
    fn drop(&mut self) {
        self.buffers.stop();
        if let Some(thread) = self.thread.take() {
            // It only ends by `stop`; a panic in it was reported by the hook.
            let _ = thread.join();
        }
    }
}
