//! Resources shared by the stores of a node: the block cache, the write buffers and their thread, and the
//! shared workers.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::thread::JoinHandle;

use super::database::{Database, Workers};
use super::generation::Generation;
use super::shared_space::{Reclaiming, SharedSpace};
use super::workarounds::cache::SharedCache;
use super::workarounds::empty::EmptyDatabase;

use super::values::Payloads;
use super::workarounds::shared_workers::SharedWorkers;
use super::workarounds::{journal, version_files};
use super::write_buffers::WriteBuffers;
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
    pub(super) space: Arc<SharedSpace>,
    /// Checkpoints held open by a view. A directory can only be opened once at a time.
    checkpoints: Mutex<HashMap<PathBuf, Weak<Database>>>,
    /// The databases of the stores, which a view keeps open after its store has closed.
    databases: Mutex<BTreeMap<PathBuf, Weak<Database>>>,
    shared_workers: Workers,
    /// Template captured from the first new database.
    empty: OnceLock<EmptyDatabase>,
    thread: Option<JoinHandle<()>>,
}

impl FjallEngine {
    /// Starts the engine.
    ///
    /// # Errors
    /// [`Error::Options`], or [`Error::Io`] if a thread cannot be spawned.
    pub fn new(options: &DataStoreOptions) -> Result<Arc<Self>> {
        options.validate()?;
        let shared_workers = Workers {
            flushes: SharedWorkers::start("data-worker")?,
            merges: SharedWorkers::start("data-merger")?,
            payloads: Arc::default(),
        };
        let space = Arc::<SharedSpace>::default();
        let buffers = WriteBuffers::new(options.write_buffer_bytes, space.clone());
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
            space,
            checkpoints: Mutex::default(),
            databases: Mutex::default(),
            shared_workers,
            empty: OnceLock::new(),
            thread: Some(thread),
        }))
    }

    /// Returns the size of all write buffers of the node: the last measurement plus the bytes written since.
    pub fn memtable_bytes(&self) -> u64 {
        self.buffers.pending_bytes()
    }

    /// Lets the stores write less, by value files, which versions before 0.4 must not find.
    pub fn exclude_earlier_versions(&self, payloads: Payloads) {
        self.shared_workers.payloads.get_or_init(|| payloads);
    }

    /// Makes writes wait for free disk space instead of failing. A node that monitors its space
    /// ([`FjallEngine::flush_bytes`], [`FjallEngine::merge_bytes`]) never reaches that point through its own
    /// data.
    pub fn wait_for_room(&self) {
        self.space.hold_back();
    }

    /// Sets how many bytes an import must leave free if it uses more space than it releases.
    pub fn keep_free(&self, bytes: u64) {
        self.space.keep(bytes);
    }

    /// Sets how much of the reported free space is withheld by a quota and must be ignored.
    pub fn set_withheld(&self, withheld: Space) {
        self.space.set_withheld(withheld);
    }

    /// Makes all current and future writes that wait for disk space fail with [`Error::Closed`].
    pub fn stop_waiting(&self) {
        self.space.stop();
    }

    /// Returns the size of the memtables that are not yet flushed.
    pub fn flush_bytes(&self) -> u64 {
        self.buffers.pending_bytes()
    }

    /// Returns the free space that must remain for the next step of a merge.
    pub fn merge_bytes(&self) -> u64 {
        self.space.unused_reserve()
    }

    /// Makes the maintenance remove dead data until `wanted_bytes` are free beyond [`FjallEngine::keep_free`], and
    /// returns its state.
    pub fn reclaim(&self, wanted_bytes: u64) -> Reclaiming {
        self.space.set_missing(wanted_bytes);
        self.space.reclaiming()
    }

    /// Creates an empty database in a directory that does not exist. The parent directory is not synced.
    pub(super) fn make_empty(&self, path: &Path) -> Result<()> {
        if let Some(empty) = self.empty.get() {
            return empty.write(path);
        }
        drop(self.database(path)?);
        // On the second open, fjall removes files that it no longer needs, so the copies omit them.
        drop(self.database(path)?);
        let _ = self.empty.set(EmptyDatabase::read(path)?);
        Ok(())
    }

    /// Opens a database whose journals were inspected or are new.
    pub(super) fn database(&self, path: &Path) -> Result<Arc<Database>> {
        version_files::repair_pointers(path)?;
        journal::cut_tail(path)?;
        let database = Database::open(path, &self.cache, &self.space, &self.shared_workers)?;
        let mut open = self.databases.lock().unpoisoned();
        open.retain(|_, database| database.strong_count() > 0);
        open.insert(path.to_owned(), Arc::downgrade(&database));
        Ok(database)
    }

    /// Returns whether a store or a view has a database open below this directory. The directory must not be reused
    /// until then, because a view removes the replaced files that it has kept by their paths.
    pub(crate) fn is_in_use(&self, dir: &Path) -> bool {
        let open = self.databases.lock().unpoisoned();
        let mut below = open.range(dir.to_owned()..).take_while(|(path, _)| path.starts_with(dir));
        below.any(|(_, database)| database.strong_count() > 0)
    }

    /// Makes a database ready to serve a store.
    pub(super) fn generation(&self, number: u64, database: Arc<Database>) -> Result<Arc<Generation>> {
        Generation::new(number, database, self.buffers.inbox().clone(), &self.shared_workers)
    }

    /// Opens the database of a checkpoint, which all concurrent readers share.
    pub(super) fn checkpoint(&self, path: &Path) -> Result<Arc<Database>> {
        let mut open = self.checkpoints.lock().unpoisoned();
        open.retain(|_, database| database.strong_count() > 0);
        if let Some(database) = open.get(path).and_then(Weak::upgrade) {
            return Ok(database);
        }
        journal::inspect(path)?;
        let database = Database::open(path, &self.cache, &self.space, &self.shared_workers)?;
        open.insert(path.to_owned(), Arc::downgrade(&database));
        Ok(database)
    }
}

impl Drop for FjallEngine {
    fn drop(&mut self) {
        self.buffers.stop();
        if let Some(thread) = self.thread.take() {
            // The thread only exits on `stop`. The panic hook has already reported any panic.
            let _ = thread.join();
        }
    }
}
