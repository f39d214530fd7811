//! Replacement of a store's data by a new generation, built next to the active one.

use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;

use super::database::Database;
use super::engine_error;
use crate::disk::dirs::{remove_dir, sync_dir};

use super::inner::Inner;
use super::pointer::generation_dir;
use super::values::ledger::Ledger;
use super::values::{Separation, ValueFiles, check_unreserved};
use super::workarounds::tables::{self, Atomicity};
use crate::data::stream::StreamReader;
use crate::data::{DataImport, Keyspace};
use crate::{Error, Result};

/// The progress of an import.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Empty,
    Reading,
    Complete,
}

/// An import. Dropping it removes its directory, unless `finish` made that the active generation.
#[derive(Debug)]
pub(super) struct FjallImport {
    store: Arc<Inner>,
    number: u64,
    path: PathBuf,
    /// `None` once it was handed over.
    database: Option<Arc<Database>>,
    progress: Progress,
}

impl FjallImport {
    pub(super) fn new(store: Arc<Inner>) -> Result<Self> {
        let number = store.reserve_generation();
        let path = generation_dir(&store.dir, number);
        remove_dir(&path)?;
        store.engine.make_empty(&path)?;
        let database = Some(store.engine.database(&path)?);
        Ok(FjallImport { store, number, path, database, progress: Progress::Empty })
    }

    /// Finishes the import with the files that `fill` adds to the empty database.
    pub(super) fn fill<T>(mut self, fill: impl FnOnce(&Database) -> Result<T>) -> Result<T> {
        let filled = fill(self.database())?;
        self.progress = Progress::Complete;
        Box::new(self).finish().map(|()| filled)
    }

    fn remove(&self) {
        if let Err(error) = remove_dir(&self.path) {
            tracing::warn!(%error, "failed to remove an unfinished import; it stays until the next start");
        }
    }

    fn database(&self) -> &Arc<Database> {
        self.database.as_ref().expect("only finish takes the database")
    }
}

impl DataImport for FjallImport {
    fn read(&mut self, from: &mut dyn Read) -> Result<()> {
        if self.progress != Progress::Empty {
            return Err(Error::Engine("an import can read only one stream".to_owned()));
        }
        self.progress = Progress::Reading;
        ingest(&self.store, self.database(), StreamReader::new(from))?;
        self.progress = Progress::Complete;
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<()> {
        if self.progress != Progress::Complete {
            return Err(Error::NotFound { what: "an imported stream".to_owned() });
        }

        sync_dir(&self.path)?;
        sync_dir(&self.store.dir)?;
        let generation = self.store.engine.generation(self.number, self.database().clone())?;
        self.database = None;
        let replaced = self.store.replace(generation.clone());
        if replaced.is_err() && super::pointer::read(&self.store.dir).ok().flatten() != Some(self.number) {
            generation.retire(&self.store.retired);
        }
        replaced
    }
}

impl Drop for FjallImport {
    fn drop(&mut self) {
        if self.database.take().is_some() {
            self.remove();
        }
    }
}

/// Bytes of rows between two checks of the free disk space.
const STEP: u64 = 1 << 20;

/// Writes the rows of a stream as sorted tables and value files, bypassing the journal and memtables.
fn ingest(store: &Inner, database: &Database, mut stream: StreamReader<'_>) -> Result<()> {
    let path = database.path();
    let fail = |error| engine_error("ingest", path, error);
    let replaced = store.writable()?.size_bytes();
    let (mut row_bytes, mut checked_at_bytes) = (0, 0);
    let (trees, empty) = (database.trees(), database.snapshot());
    let mut separation = Separation::new(Ledger { trees, snapshot: &empty }, ValueFiles::default());
    for keyspace in Keyspace::ALL {
        let mut ingestion = database.keyspace(keyspace).start_ingestion().map_err(fail)?;
        while let Some((key, value)) = stream.row(keyspace)? {
            check_unreserved(keyspace, key, value)?;
            let split = separation.import(keyspace, value, database.payloads())?;
            let value = split.as_deref().unwrap_or(value);
            row_bytes += (key.len() + value.len()) as u64;
            let written = row_bytes + separation.bytes();
            if written >= checked_at_bytes + STEP {
                checked_at_bytes = written;
                if !store.engine.space.fits_import(path, written, replaced) {
                    return Err(Error::Full { path: path.to_owned() });
                }
            }
            ingestion.write(key, value).map_err(fail)?;
        }
        ingestion.finish().map_err(fail)?;
    }
    stream.finish()?;
    separation.finish_file()?;
    let mut ledger = Default::default();
    separation.record(&mut ledger);
    tables::add(trees, &ledger, trees.next_sequence(), Atomicity::Undo)
}
