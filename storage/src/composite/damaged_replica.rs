//! The files and the log of one damaged replica.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::composite::{DataBackend, Layers, is_damage, replica_files};
use crate::data::fjall::{FjallData, Payloads, log_journal, salvage};
use crate::data::hole::Hole;
use crate::data::stream::StreamReader;
use crate::data::{ApplicationDataStorage, Durability, Keyspace, SnapshotCapableStorage, WriteBatch};
use crate::disk::dirs::sync_dir;
use crate::disk::{Disk, RealDisk};
use crate::log::append_log::SalvagedLog;
use crate::log::piece::Piece;
use crate::log::{AppendOnlyLogStorage, GroupId, LogPosition};
use crate::snapshot::{SnapshotFile, checkpoints};
use crate::{Error, Result, aside};

/// The directory of the copies that are not committed. Each open of the storage removes it.
pub(super) const UNFINISHED: &str = "salvage";
/// Bytes of rows in one batch, and of entries in one read.
const BATCH_BYTES: u64 = 1 << 20;
/// Bytes after which a [`BulkWriter`] flushes, and so learns that the disk is full.
const FLUSH_BYTES: u64 = 4 << 20;

/// The log of a node, as far as it is readable.
#[derive(Debug, Clone)]
pub struct DamagedLog(Source);

#[derive(Debug, Clone)]
enum Source {
    Segments(Arc<SalvagedLog>),
    Open(Arc<dyn AppendOnlyLogStorage>),
}

impl DamagedLog {
    /// Reads the segments in a directory.
    pub(crate) fn read(dir: &Path) -> Result<Self> {
        Ok(DamagedLog(Source::Segments(Arc::new(SalvagedLog::read(dir)?))))
    }

    /// Like [`DamagedLog::read`], for a log that is known to lack frames.
    pub(crate) fn read_incomplete(dir: &Path) -> Result<Self> {
        let mut log = SalvagedLog::read(dir)?;
        log.lose_frames();
        Ok(DamagedLog(Source::Segments(Arc::new(log))))
    }

    pub(crate) fn of(log: Arc<dyn AppendOnlyLogStorage>) -> Self {
        DamagedLog(Source::Open(log))
    }

    /// Returns the files in which damage was found.
    pub(crate) fn damaged_files(&self) -> Vec<PathBuf> {
        match &self.0 {
            Source::Segments(log) => log.damaged_files.iter().cloned().collect(),
            Source::Open(_) => Vec::new(),
        }
    }
}

/// A replica that is not running.
#[derive(Debug)]
pub struct DamagedReplica {
    pub(crate) group: GroupId,
    pub(crate) dir: PathBuf,
    pub(crate) layers: Layers,
    pub(crate) log: DamagedLog,
    pub(crate) payloads: Option<Payloads>,
}

impl DamagedReplica {
    /// Copies the readable rows into an empty store, with the batches of its journal. Data that was only in memory is
    /// read from the newest snapshot.
    ///
    /// # Errors
    /// Any error of the store, or any disk error except an unreadable sector.
    pub fn copy_rows(&self, into: &dyn ApplicationDataStorage) -> Result<Vec<Hole>> {
        self.fill(into, salvage::read)
    }

    /// Like [`DamagedReplica::copy_rows`], but links the intact files.
    pub(super) fn link_rows(&self, into: &FjallData) -> Result<Vec<Hole>> {
        self.fill(into, |store, visit| {
            let (meta, holes) = into.salvage(store)?;
            meta.into_iter().try_for_each(|(key, row)| visit(Keyspace::Meta, key, row)).map(|()| holes)
        })
    }

    fn fill(
        &self,
        into: &dyn ApplicationDataStorage,
        read: impl FnOnce(&Path, &mut dyn FnMut(Keyspace, Bytes, Bytes) -> Result<()>) -> Result<Vec<Hole>>,
    ) -> Result<Vec<Hole>> {
        let mut writer = BulkWriter::new(into);
        let store = self.dir.join("data");
        if self.layers.data == DataBackend::Memory || !store.exists() {
            return self.copy_snapshot(writer);
        }
        let mut position = None;
        let mut holes = read(&store, &mut |keyspace, key, value| {
            if (keyspace, &key[..]) == (Keyspace::Meta, log_journal::POSITION) {
                position = value[..].try_into().ok().map(u64::from_be_bytes);
                return Ok(());
            }
            writer.add(|batch| batch.put(keyspace, key, value))
        })?;
        if replica_files::is_journaled(&self.dir) {
            // Batches can be repeated, and those that were purged are in the tables.
            let is_known = !holes.iter().any(|hole| hole.covers(Keyspace::Meta, log_journal::POSITION));
            let last = if is_known { position } else { position.max(self.purged().map(|at| at.index)) };
            self.visit_log(last.unwrap_or(0) + 1, &mut |piece| repeat(piece, &mut writer, &mut holes))?;
        }
        writer.finish().map(|()| holes)
    }

    /// Fills a store with the newest intact checkpoint or snapshot from which the log continues, or leaves it empty if
    /// the log is whole. Returns `false` if there is no such state.
    ///
    /// # Errors
    /// Any error of the store.
    pub fn copy_earlier_state(&self, into: &dyn SnapshotCapableStorage) -> Result<bool> {
        let Some(purged) = self.purged() else { return Ok(true) };
        let continues = |position: Option<LogPosition>| position.is_some_and(|at| at.index >= purged.index);
        let is_skipped = |error: &Error| {
            is_damage(error) || matches!(error, Error::NotFound { .. } | Error::Format { .. })
        };
        let checkpoint = checkpoints::newest(&self.dir.join("checkpoints")).ok().flatten();
        if let Some((_, path)) = checkpoint.filter(|(meta, _)| continues(meta.position)) {
            match into.restore(&path) {
                Err(error) if is_skipped(&error) => {}
                restored => return restored.map(|_| true),
            }
        }
        for mut file in self.snapshots().0.into_iter().filter(|file| continues(file.info().meta.position)) {
            let mut import = into.import()?;
            match import.read(&mut file) {
                Err(error) if is_skipped(&error) => {}
                read => return read.and_then(|()| import.finish()).map(|()| true),
            }
        }
        Ok(false)
    }

    /// Returns the size of the newest intact snapshot file after which the log is intact, or 0 if the whole log is. These
    /// contain everything that the data of a Raft replica does.
    ///
    /// # Errors
    /// Any disk error except an unreadable sector.
    pub fn redundancy(&self) -> Result<Option<u64>> {
        let files = self.snapshots().0.into_iter().filter(|file| file.info().meta.position >= self.purged());
        let newest = files.map(SnapshotFile::verify).find_map(Result::ok);
        let (position, bytes) = newest.map_or((None, 0), |info| (info.meta.position, info.stored_bytes));
        let entries = self.intact_entries(position)?.filter(|entries| *entries > 0 || position.is_some());
        Ok(entries.filter(|_| position >= self.purged()).map(|_| bytes))
    }

    /// Counts the entries of the log after a position. Returns `None` if one is damaged or missing.
    ///
    /// # Errors
    /// Any disk error except an unreadable sector.
    pub fn intact_entries(&self, after: Option<LogPosition>) -> Result<Option<u64>> {
        let mut entries = Some(0);
        self.visit_log(after.map_or(0, |at| at.index + 1), &mut |piece| {
            entries = entries.filter(|_| matches!(piece, Piece::Intact(_))).map(|entries| entries + 1);
            Ok::<_, Error>(())
        })?;
        Ok(entries)
    }

    /// Returns whether the replica was on disk, and its store is gone.
    pub fn lacks_store(&self) -> bool {
        self.layers.data != DataBackend::Memory && !self.dir.join("data").exists()
    }

    /// Lets the copy keep large payloads in value files, which versions before 0.4 must not find.
    pub fn exclude_earlier_versions(&mut self, payloads: Payloads) {
        self.payloads = Some(payloads);
    }

    /// Deletes the data and the checkpoints of a Raft replica if they are [redundant](DamagedReplica::redundancy), so that a
    /// salvage can use their space. Keeps them if the snapshot cannot fit there. Returns whether it deleted them.
    ///
    /// # Errors
    /// Any disk error except an unreadable sector.
    pub fn drop_redundant_data(&self) -> Result<bool> {
        let (store, checkpoints) = (self.dir.join("data"), self.dir.join("checkpoints"));
        let Some(needed) = self.redundancy()?.filter(|_| store.exists()) else { return Ok(false) };
        let files = aside::files(&store)?.into_iter().chain(aside::files(&checkpoints)?);
        let sizes: HashMap<_, _> = files.map(|(_, file)| (file.ino(), file.len())).collect();
        // A snapshot repeats the payloads that the data shares with the history.
        if needed / 2 > RealDisk.free_bytes(&self.dir)?.saturating_add(sizes.values().sum()) {
            return Ok(false);
        }
        checkpoints::remove_partial(&checkpoints)?;
        checkpoints::directories(&checkpoints)?.iter().try_for_each(|it| checkpoints::remove(it))?;
        discard_data(&self.dir).map(|()| true)
    }

    /// Returns the last entry that was purged from the log.
    pub fn purged(&self) -> Option<LogPosition> {
        match &self.log.0 {
            Source::Segments(log) => log.purged(self.group),
            Source::Open(log) => log.group(self.group).ok()?.state().purged,
        }
    }

    /// Passes the log from an index on to `visit`.
    ///
    /// # Errors
    /// That of `visit`, or any disk error except an unreadable sector.
    pub fn visit_log<E: From<Error>>(
        &self,
        mut from: u64,
        visit: &mut dyn FnMut(Piece) -> Result<(), E>,
    ) -> Result<(), E> {
        let log = match &self.log.0 {
            Source::Segments(log) => return log.visit(self.group, from, visit),
            Source::Open(log) => log.group(self.group),
        };
        loop {
            let entries = match log.clone().and_then(|log| log.read(from, u64::MAX, BATCH_BYTES)) {
                Err(error) if is_damage(&error) => return visit(Piece::Missing),
                read => read?,
            };
            if entries.is_empty() {
                return Ok(());
            }
            for entry in entries {
                if std::mem::replace(&mut from, entry.position.index + 1) != entry.position.index {
                    visit(Piece::Missing)?;
                }
                visit(Piece::Intact(entry))?;
            }
        }
    }

    /// Copies the rows of the newest snapshot, up to its first damaged frame.
    fn copy_snapshot(&self, mut writer: BulkWriter<'_>) -> Result<Vec<Hole>> {
        let (files, has_unreadable) = self.snapshots();
        let Some(mut file) = files.into_iter().next() else {
            let is_lost = has_unreadable || self.purged().is_some();
            return Ok(Keyspace::ALL.into_iter().filter(|_| is_lost).map(Hole::everything).collect());
        };
        let (mut stream, mut holes) = (StreamReader::new(&mut file), Vec::new());
        for keyspace in Keyspace::ALL {
            let mut from = None;
            while holes.is_empty() {
                let (key, value) = match stream.row(keyspace) {
                    Ok(Some((key, value))) => (Bytes::copy_from_slice(key), value.to_vec()),
                    Ok(None) => break,
                    Err(error) if is_damage(&error) => {
                        let rest = Keyspace::ALL[keyspace.slot()..].iter();
                        holes.extend(rest.map(|&keyspace| Hole {
                            keyspace,
                            from: from.take(),
                            to: None,
                            may_be_outdated: false,
                        }));
                        break;
                    }
                    Err(error) => return Err(error),
                };
                from = Some(key.clone());
                writer.add(|batch| batch.put(keyspace, key, value))?;
            }
        }
        writer.finish().map(|()| holes)
    }

    /// Returns the snapshot files with a readable manifest, newest first, and whether there are others.
    fn snapshots(&self) -> (Vec<SnapshotFile>, bool) {
        let dir = self.dir.join("snapshots");
        let paths = RealDisk.list(&dir).unwrap_or_default().into_iter().map(|name| dir.join(name));
        let paths: Vec<_> =
            paths.filter(|path| path.extension().is_some_and(|kind| kind == "snapshot")).collect();
        let mut files: Vec<_> =
            paths.iter().filter_map(|path| SnapshotFile::open(&RealDisk, path).ok()).collect();
        files.sort_by_key(|file| std::cmp::Reverse(file.info().meta.position));
        let has_unreadable = files.len() < paths.len();
        (files, has_unreadable)
    }
}

/// Deletes the store of a replica. After a crash it is either whole, or an unfinished copy that the next open or salvage removes.
fn discard_data(replica: &Path) -> Result<()> {
    let root = replica.parent().and_then(Path::parent).unwrap_or(replica);
    let discarded = root.join(UNFINISHED).join(replica.file_name().unwrap_or_default());
    RealDisk.create_dir_all(&discarded)?;
    aside::remove(&discarded)?;
    RealDisk.rename(&replica.join("data"), &discarded)?;
    sync_dir(replica)?;
    aside::remove(&discarded)
}

/// Repeats a batch of a journal. The keys of a damaged one are removed, because their earlier values are outdated.
fn repeat(piece: Piece, writer: &mut BulkWriter<'_>, holes: &mut Vec<Hole>) -> Result<()> {
    let (is_intact, batch) = match piece {
        Piece::Intact(entry) => (true, log_journal::decode(entry.payload)),
        Piece::Damaged(entry) => (false, log_journal::decode(entry.payload)),
        Piece::Missing => (false, None),
    };
    let Some(mut repeated) = batch else {
        holes.push(Hole::everything(Keyspace::Data));
        return Ok(());
    };
    if !is_intact {
        repeated.operations.retain(|(keyspace, ..)| *keyspace == Keyspace::Data);
        holes.push(Hole::everything(Keyspace::History));
        for (keyspace, key, value) in &mut repeated.operations {
            holes.push(Hole::of_key(*keyspace, key.clone()));
            *value = None;
        }
    }
    writer.add(|batch| batch.operations.extend(repeated.operations))
}

/// Writes any number of rows to a store, in bounded memory.
#[derive(Debug)]
pub struct BulkWriter<'a> {
    store: &'a dyn ApplicationDataStorage,
    batch: WriteBatch,
    /// Bytes since the last flush, including those of `batch`.
    bytes: u64,
}

impl<'a> BulkWriter<'a> {
    /// Creates a writer.
    pub fn new(store: &'a dyn ApplicationDataStorage) -> Self {
        BulkWriter { store, batch: WriteBatch::default(), bytes: 0 }
    }

    /// Adds the operations that `add` puts into an empty batch.
    ///
    /// # Errors
    /// Any error of the store.
    pub fn add(&mut self, add: impl FnOnce(&mut WriteBatch)) -> Result<()> {
        let mut added = WriteBatch::default();
        add(&mut added);
        // A small row takes more memory than its bytes.
        self.bytes += added.bytes() + 128 * added.operations.len() as u64;
        self.batch.operations.append(&mut added.operations);
        if self.bytes >= FLUSH_BYTES { self.flush() } else { Ok(()) }
    }

    /// Makes all rows visible and durable.
    ///
    /// # Errors
    /// Any error of the store.
    pub fn finish(mut self) -> Result<()> {
        self.flush()
    }

    fn flush(&mut self) -> Result<()> {
        self.bytes = 0;
        self.store.write(std::mem::take(&mut self.batch), Durability::Later)?;
        self.store.flush()
    }
}
