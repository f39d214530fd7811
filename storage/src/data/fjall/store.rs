//! The store of one shard replica on Fjall.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock};

use super::engine::FjallEngine;
use crate::disk::dirs::{remove_dir, sync_dir};

use super::import::FjallImport;
use super::inner::Inner;
use super::log_journal::{self, LogJournal};
use super::view::FjallView;
use super::workarounds::journal;
use super::write_behind::IDLE_REPLAY_BYTES;
use super::{checkpoint, legacy, pointer, pointer::generation_dir, restore};
use crate::data::hole::Hole;
use crate::data::{
    ApplicationDataStorage, CheckpointManifest, CheckpointRequest, Churn, DataImport, DataStatistics,
    DataView, Durability, Keyspace, SnapshotCapableStorage, WriteBatch, Writer, WriterLock,
};
use crate::disk::RealDisk;
use crate::log::RaftLogStorage;
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// Bytes of a journal that are read at a time.
const REPEATED_BYTES: u64 = 1 << 20;

/// The data of one shard replica, on Fjall. Opened by [`FjallEngine::open`].
#[derive(Debug)]
pub struct FjallData {
    inner: Arc<Inner>,
}

impl FjallEngine {
    /// Opens the store of a shard replica, creating it if the directory is absent or empty.
    ///
    /// # Errors
    /// [`Error::Locked`] if another store, or a view of one, has the directory open; [`Error::Corrupt`] or
    /// [`Error::Format`] if the data is unreadable.
    pub fn open(self: &Arc<Self>, dir: &Path) -> Result<Arc<FjallData>> {
        FjallData::open(self.clone(), dir)
    }

    /// Opens a new store in `dir` with the current data of `source`, as a second replica on the same disk.
    /// The tables are shared by hard links, so this takes as long as a checkpoint and uses no space until
    /// either store rewrites them.
    ///
    /// # Errors
    /// [`Error::Options`] if `dir` exists, or any error from the checkpoint or the restore.
    pub fn clone_replica(
        self: &Arc<Self>,
        source: &FjallData,
        dir: &Path,
        request: &CheckpointRequest,
    ) -> Result<Arc<FjallData>> {
        if dir.exists() {
            return Err(Error::Options { option: "dir", reason: format!("{} exists", dir.display()) });
        }
        let mut name = dir.file_name().unwrap_or_default().to_owned();
        name.push(".checkpoint");
        let checkpoint = dir.with_file_name(name);
        remove_dir(&checkpoint)?;
        source.checkpoint_as(&checkpoint, request)?;
        let cloned = self.open(dir).and_then(|store| store.restore(&checkpoint).map(|_| store));
        remove_dir(&checkpoint)?;
        cloned
    }
}

impl FjallData {
    /// Closes the store without a flush. Its database is removed when the last view is dropped.
    pub(crate) fn discard(&self) {
        let generation = self.inner.serving.write().unpoisoned().take();
        if let Some(generation) = generation {
            self.inner.engine.buffers.deregister(&generation);
            generation.retire(&self.inner.retired);
        }
    }

    /// Replaces the data with the readable rows of a damaged store, whose intact files are linked. The rows of
    /// [`Keyspace::Meta`] are returned instead.
    pub(crate) fn salvage(&self, damaged: &Path) -> Result<(Vec<crate::data::Row>, Vec<Hole>)> {
        FjallImport::new(self.inner.clone())?.fill(|database| super::salvage::link(damaged, database))
    }

    fn open(engine: Arc<FjallEngine>, dir: &Path) -> Result<Arc<Self>> {
        std::fs::create_dir_all(dir).map_err(|error| Error::io("create", dir, error))?;
        let number = match pointer::read(dir)? {
            Some(number) => number,
            None => make_first_generation(&engine, dir)?,
        };
        let path = generation_dir(dir, number);
        let staging = pointer::staging_dir(dir);
        if number == 1 && !path.exists() && staging.exists() {
            std::fs::rename(&staging, &path).map_err(|error| Error::io("rename", &path, error))?;
            sync_dir(dir)?;
        }
        if !path.exists() {
            let what = "store: the active generation is missing".to_owned();
            return Err(Error::Corrupt { path, offset: 0, what });
        }
        let closed = legacy::check(dir, number)?;
        if !pointer::spoiled(dir).is_empty() {
            pointer::switch(dir, number)?;
        }
        let database = engine.database(&path)?;
        // Make everything that will be served durable, regardless of earlier syncs.
        if !closed {
            journal::write_again(&path)?;
        }
        // This process holds the database lock, so anything else here was left behind by a crash.
        for other in pointer::generations(dir)?.into_iter().filter(|&other| other != number) {
            remove_dir(&generation_dir(dir, other))?;
        }
        remove_dir(&staging)?;
        for linked in checkpoint::LINKED_DIRS {
            remove_dir(&dir.join(linked))?;
            remove_dir(&dir.join(linked).with_extension("partial"))?;
        }
        let generation = engine.generation(number, database)?;
        engine.buffers.register(&generation);
        let inner = Inner {
            engine,
            dir: dir.to_owned(),
            serving: RwLock::new(Some(generation)),
            gate: Mutex::default(),
            writer: WriterLock::default(),

            operations: Arc::default(),
            written_bytes: AtomicU64::new(0),
            written_rows: AtomicU64::new(0),
            poison: OnceLock::new(),
            next_generation: AtomicU64::new(number + 1),
            retired: Arc::default(),
        };
        Ok(Arc::new(FjallData { inner: Arc::new(inner) }))
    }
}

/// Creates the first generation of a store: stages it and writes the pointer, after which it is renamed. Each
/// step can be repeated.
fn make_first_generation(engine: &FjallEngine, dir: &Path) -> Result<u64> {
    if !pointer::generations(dir)?.is_empty() {
        let what = "store: generations without a pointer".to_owned();
        return Err(Error::Corrupt { path: dir.to_owned(), offset: 0, what });
    }
    let staging = pointer::staging_dir(dir);
    remove_dir(&staging)?;
    engine.make_empty(&staging)?;
    sync_dir(dir)?;
    pointer::switch(dir, 1)?;
    dir.parent().filter(|parent| !parent.as_os_str().is_empty()).map_or(Ok(()), sync_dir)?;
    Ok(1)
}

impl ApplicationDataStorage for FjallData {
    fn view(&self) -> Box<dyn DataView> {
        self.inner.operations.views.add(1);
        Box::new(FjallView::of(self.inner.serving(), self.inner.operations.clone()))
    }

    fn lock_writer(&self) -> Writer<'_> {
        self.inner.writer.lock()
    }

    fn write_as(&self, writer: &mut Writer<'_>, batch: WriteBatch, durability: Durability) -> Result<()> {
        writer.assert_of(&self.inner.writer);

        writer.wrote(&batch);
        let (puts, deletes) = batch.count();
        let taken = self.inner.write(batch, durability);
        self.inner.operations.wrote(puts, deletes, taken.is_ok());
        taken
    }

    fn write_behind(&self) {
        let _writer = self.inner.writer.lock();
        self.inner.serving().inspect(|generation| generation.write_behind());
    }

    fn journal_in(&self, log: Arc<dyn RaftLogStorage>) -> Result<()> {
        let mut writer = self.inner.writer.lock();
        let generation = self.inner.writable()?;
        if generation.writes().has_log() {
            return Ok(());
        }
        let mut last = log_journal::stored_position(&*self.view())?;
        let journal = LogJournal::new(log.clone(), last);
        if log.state().purged.is_some_and(|purged| purged.index > last) {
            return Err(log_journal::missing(&self.inner.dir, last + 1));
        }
        // The tables are ahead of a log that has lost unsynced entries.
        if last > 0 {
            journal.purge()?;
        }
        generation.writes().journal_in(journal)?;
        writer.forget();
        loop {
            let entries = log.read(last + 1, u64::MAX, REPEATED_BYTES);
            let entries = self.inner.poison_on_error(entries)?;
            if entries.is_empty() {
                return Ok(());
            }
            for entry in entries {
                last += 1;
                let batch =
                    self.inner.poison_on_error(log_journal::batch_at(last, entry, &self.inner.dir))?;
                let bytes = batch.bytes();
                generation.writes().repeat(batch);
                self.inner.engine.buffers.written(&generation, bytes);
            }
        }
    }

    fn sync(&self) -> Result<()> {
        self.inner.operations.syncs.add(1);
        let generation = self.inner.writable()?;
        self.inner.poison_on_error(generation.writes().sync())
    }

    fn import(&self) -> Result<Box<dyn DataImport>> {
        self.inner.writable()?;
        Ok(Box::new(FjallImport::new(self.inner.clone())?))
    }

    fn size_bytes(&self) -> u64 {
        self.inner.serving().map_or(0, |generation| generation.size_bytes())
    }

    fn statistics(&self) -> DataStatistics {
        let operations = self.inner.operations.counts();
        let Some(generation) = self.inner.serving() else {
            return DataStatistics { operations, ..DataStatistics::default() };
        };
        let (db, state) = (generation.db(), generation.state());

        let mut rows = db.approximate_rows();
        for keyspace in Keyspace::ALL {
            rows[keyspace.slot()] += state.changes(keyspace).map(|changes| changes.len() as u64).sum::<u64>();
        }
        DataStatistics {
            rows,
            bytes: generation.size_bytes(),
            unflushed_bytes: db.trees().memtable_bytes() + state.bytes(),
            tables: db.trees().tables(),
            operations,
        }
    }

    fn churn(&self) -> Churn {
        Churn {
            bytes: self.inner.written_bytes.load(Ordering::Relaxed),
            rows: self.inner.written_rows.load(Ordering::Relaxed),
        }
    }

    fn stored_bytes(&self) -> Result<u64> {
        let generation = self.inner.writable()?;
        Ok(generation.db().stored_bytes()? + generation.state().values.bytes)
    }

    fn flush(&self) -> Result<()> {
        let generation = self.inner.writable()?;
        match generation.flush() {
            // The store is unchanged.
            Err(full @ Error::Full { .. }) => Err(full),
            flushed => self.inner.poison_on_error(flushed),
        }
    }

    fn compact(&self) -> Result<()> {
        self.flush()?;
        self.inner.writable()?.maintenance().compact()
    }

    fn give_back(&self) -> Result<()> {
        let generation = self.inner.writable()?;
        generation.release_tables();
        // A flush frees the journal, unless that is the caller's log.
        let has_journal = generation.writes().has_log() || !generation.writes().has_left_legacy();
        let journaled = generation.state().active.written_bytes + generation.db().trees().memtable_bytes();
        let frees_values = generation.state().may_release_values();
        if frees_values || (has_journal && journaled >= IDLE_REPLAY_BYTES) { self.flush() } else { Ok(()) }
    }

    fn close(&self) -> Result<()> {
        self.inner.close()
    }
}

impl SnapshotCapableStorage for FjallData {
    fn checkpoint_as(&self, target: &Path, request: &CheckpointRequest) -> Result<CheckpointManifest> {
        let inner = &self.inner;
        let generation = inner.writable()?;
        // Writes go to the buffer, so they need not wait.
        let manifest =
            generation.writes().flush_then(|| checkpoint::take(&inner.dir, &generation, target, request))?;
        inner.operations.checkpoints.add(1);
        Ok(manifest)
    }

    fn open_checkpoint(&self, target: &Path) -> Result<Box<dyn DataView>> {
        CheckpointManifest::read(&RealDisk, target, checkpoint::ENGINE)?;
        Ok(Box::new(FjallView::of_checkpoint(self.inner.engine.checkpoint(target)?)?))
    }

    fn verify_checkpoint(&self, target: &Path) -> Result<CheckpointManifest> {
        let manifest = CheckpointManifest::read(&RealDisk, target, checkpoint::ENGINE)?;
        manifest.verify(&RealDisk, target)?;
        Ok(manifest)
    }

    fn restore(&self, checkpoint: &Path) -> Result<CheckpointManifest> {
        self.inner.writable()?;
        restore::install(&self.inner, checkpoint)
    }
}
