//! The store of one shard replica on Fjall.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock};

use super::dirs::{remove_dir, sync_dir};
use super::engine::FjallEngine;
use super::generation::{Gate, Generation, close_gate};
use super::import::FjallImport;
use super::inner::Inner;
use super::view::FjallView;
use super::workarounds::journal;
use super::{checkpoint, pointer, pointer::generation_dir, renew, restore};
use crate::data::{
    ApplicationDataStorage, CheckpointManifest, CheckpointRequest, Churn, DataImport, DataStatistics,
    DataView, Durability, Keyspace, SnapshotCapableStorage, WriteBatch, Writer, WriterLock,
};
use crate::disk::RealDisk;
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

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
        let closed = check_journals(dir, number)?;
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
        for linked in [checkpoint::LINKED_DIR, renew::LINKED_DIR] {
            remove_dir(&dir.join(linked))?;
            remove_dir(&dir.join(linked).with_extension("partial"))?;
        }
        let gate = Arc::new(Gate::default());
        let generation = Generation::new(number, database, engine.buffers.inbox().clone(), gate.clone());
        engine.buffers.register(&generation);
        let inner = Inner {
            engine,
            dir: dir.to_owned(),
            serving: RwLock::new(Some(generation)),
            gate,
            writer: WriterLock::default(),
            checkpointing: Mutex::default(),
            operations: Arc::default(),
            written_bytes: AtomicU64::new(0),
            written_rows: AtomicU64::new(0),
            poison: OnceLock::new(),
            next_generation: AtomicU64::new(number + 1),
        };
        Ok(Arc::new(FjallData { inner: Arc::new(inner) }))
    }
}

/// Checks the journals of generation `number` against the clean-close marker. Returns whether nothing was
/// written since a clean close.
pub(super) fn check_journals(dir: &Path, number: u64) -> Result<bool> {
    let path = generation_dir(dir, number);
    let journals = journal::inspect(&path)?;
    if journals.is_empty() {
        let what = "database: it has no journal, so its sequence numbers would restart".to_owned();
        return Err(Error::Corrupt { path, offset: 0, what });
    }
    let closed = match pointer::read_closed(dir) {
        // The marker only provides an additional check of the journals.
        Err(error @ (Error::Corrupt { .. } | Error::Format { .. })) => {
            tracing::warn!(%error, "unreadable clean-close marker; skipping the journal length check");
            None
        }
        read => read?,
    };
    let Some((_, closed)) = closed.filter(|(generation, _)| *generation == number) else { return Ok(false) };
    // A journal that no longer exists was flushed.
    match journals.iter().find(|journal| journal.number == closed.number) {
        Some(journal) if journal.bytes < closed.bytes => Err(Error::Corrupt {
            path: path.join(format!("{}.jnl", journal.number)),
            offset: journal.bytes,
            what: format!("fjall journal: it was valid up to {} when it was closed", closed.bytes),
        }),
        _ => Ok(journals.last() == Some(&closed)),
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
        renew::grow(&self.inner, writer);
        writer.wrote(&batch);
        let (puts, deletes) = batch.count();
        let taken = self.inner.write(batch, durability);
        self.inner.operations.wrote(puts, deletes, taken.is_ok());
        taken
    }

    fn write_behind(&self) {
        let inner = &self.inner;
        let _alone = (inner.checkpointing.lock().unpoisoned(), inner.lock_writer(), close_gate(&inner.gate));
        if let Some(generation) = inner.serving() {
            generation.write_behind(&inner.engine.shared_workers.flushes);
        }
    }

    fn sync(&self) -> Result<()> {
        self.inner.operations.syncs.add(1);
        let generation = self.inner.writable()?;
        self.inner.poison_on_error(generation.sync())
    }

    fn import(&self) -> Result<Box<dyn DataImport>> {
        self.inner.writable()?;
        Ok(Box::new(FjallImport::new(self.inner.clone())?))
    }

    fn size_bytes(&self) -> u64 {
        self.inner.serving().map_or(0, |generation| generation.db().size_bytes() + generation.state().bytes())
    }

    fn statistics(&self) -> DataStatistics {
        let operations = self.inner.operations.counts();
        let Some(generation) = self.inner.serving() else {
            return DataStatistics { operations, ..DataStatistics::default() };
        };
        let (db, state) = (generation.db(), generation.state());
        let memtables: u64 = Keyspace::ALL.iter().map(|&keyspace| db.memtable_sizes(keyspace).all).sum();
        let mut rows = db.approximate_rows();
        for keyspace in Keyspace::ALL {
            rows[keyspace.slot()] += state.changes(keyspace).map(|changes| changes.len() as u64).sum::<u64>();
        }
        DataStatistics {
            rows,
            bytes: db.size_bytes() + state.bytes(),
            unflushed_bytes: memtables + state.bytes(),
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
        self.inner.writable()?.db().stored_bytes()
    }

    fn flush(&self) -> Result<()> {
        let generation = self.inner.writable()?;
        match generation.flush() {
            // The flush was not started.
            Err(full @ Error::Full { .. }) => Err(full),
            flushed => self.inner.poison_on_error(flushed),
        }
    }

    fn compact(&self) -> Result<()> {
        self.flush()?;
        self.inner.writable()?.compact()
    }

    fn give_back(&self) -> Result<()> {
        self.inner.writable()?.release_memtables();
        let _one = self.inner.checkpointing.lock().unpoisoned();
        renew::renew(&self.inner)
    }

    fn close(&self) -> Result<()> {
        self.inner.close()
    }
}

impl SnapshotCapableStorage for FjallData {
    fn checkpoint_as(&self, target: &Path, request: &CheckpointRequest) -> Result<CheckpointManifest> {
        let inner = &self.inner;
        let _one = inner.checkpointing.lock().unpoisoned();
        let generation = inner.writable()?;
        let take = |gate: &Gate| checkpoint::take(&inner.dir, generation.db(), gate, target, request);
        let manifest = match generation.behind() {
            // Writes go to the buffer, so they need not wait.
            Some(behind) => behind.flush_then(|| take(&Gate::default()))?,
            None => take(&inner.gate)?,
        };
        inner.operations.checkpoints.add(1);
        Ok(manifest)
    }

    fn open_checkpoint(&self, target: &Path) -> Result<Box<dyn DataView>> {
        CheckpointManifest::read(&RealDisk, target, checkpoint::ENGINE)?;
        Ok(Box::new(FjallView::of_checkpoint(self.inner.engine.checkpoint(target)?)))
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
