//! Large payloads in files beside the tables (docs/internals/formats/data.md).
//!
//! A flush writes each such payload once, and the rows that contain it get a [reference](row) instead, which is all
//! that merges rewrite. The [ledger] counts the references. It consists of hidden rows, so it changes atomically with
//! the tables. Fjall's own separation cannot share a payload between keyspaces, or be enabled in an existing one.

mod file;
mod flush;
mod garbage;
pub(super) mod ledger;
mod row;
pub(super) mod salvage;

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Buf, Bytes};

pub(super) use self::file::DIR;
use self::file::ValueFile;
pub(super) use self::flush::Separation;
pub(super) use self::garbage::Collect;
use self::ledger::{FileRecord, Ledger};
pub(super) use self::row::KEYSPACES;
use self::row::Reference;
use crate::data::checkpoint::CheckpointFile;
use crate::data::{Keyspace, RowStart};
use crate::disk::dirs::list_if_exists;
use crate::disk::{Disk, RealDisk};
use crate::{Error, Result};

/// The most rows that share a payload: a value, its change, and the change that has replaced it. An import may share
/// fewer than its source, and so take up to this many times the space.
pub const MAX_REFERENCES: u32 = 3;
/// A smaller payload stays in its row, and is not shared.
pub const MIN_PAYLOAD_BYTES: usize = 16 << 10;

/// Returns the parts of a row that other rows may repeat, in order. The answer affects only how the row is stored.
pub type Payloads = fn(Keyspace, &Bytes) -> Vec<Range<usize>>;

/// The value files of a database after some flush. They stay on disk as long as any copy of this exists.
#[derive(Clone, Default)]
pub(crate) struct ValueFiles {
    /// A file has the payloads that were first written to the numbers from its key up to the next key.
    files: imbl::OrdMap<u64, (FileRecord, Arc<ValueFile>)>,
    /// The number of the next file.
    pub(super) next: u64,
    /// The size of all files.
    pub(super) bytes: u64,
}

impl ValueFiles {
    /// # Errors
    /// [`Error::Corrupt`] if a file is missing or has the wrong size.
    pub(super) fn open(ledger: Ledger<'_>) -> Result<Self> {
        let mut opened = ValueFiles::default();
        for (first, record) in ledger.files()? {
            let file = ValueFile::new(&ledger.trees.path, record.number);
            file.check_size(record.bytes + record.list_bytes)?;
            opened.insert(first, record, file);
        }
        Ok(opened)
    }

    /// Removes the files of interrupted flushes, and those that an earlier process had released.
    pub(super) fn remove_unlisted(&self, database: &Path) -> Result<()> {
        let listed = BTreeSet::from_iter(self.files.values().map(|(_, file)| &file.path));
        let paths = list_if_exists(&database.join(DIR))?;
        paths
            .iter()
            .filter(|path| !listed.contains(path) && path.is_file())
            .try_for_each(|path| RealDisk.remove(path))
    }

    pub(super) fn count(&self) -> u64 {
        self.files.len() as u64
    }

    /// Returns the files by their paths in the database.
    pub(super) fn described(&self) -> impl Iterator<Item = CheckpointFile> {
        self.records().map(|it| CheckpointFile {
            path: format!("{DIR}/{}", it.number),
            bytes: it.bytes + it.list_bytes,
            xxh3: it.xxh3,
        })
    }

    /// Returns how many bytes the next rewrite copies, if one is due.
    pub(super) fn next_rewrite_bytes(&self, collect: Collect) -> Option<u64> {
        let records = self.candidates(collect);
        Some(records[garbage::next_rewrite(&records, collect)?].iter().map(|file| file.live_bytes).sum())
    }

    pub(super) fn dead_bytes(&self) -> u64 {
        self.records().map(|it| it.bytes - it.live_bytes).sum()
    }

    /// Returns the most that the rewrite of one file copies.
    pub(super) fn largest_bytes(&self) -> u64 {
        self.records().map(|it| it.live_bytes).max().unwrap_or(0)
    }

    /// Returns the records by which a rewrite is chosen. A damaged file looks full and large, except to a compaction.
    fn candidates(&self, collect: Collect) -> Vec<FileRecord> {
        let candidate = |(record, file): &(FileRecord, Arc<ValueFile>)| match collect {
            Collect::For(_) if file.is_damaged.load(Ordering::Relaxed) => {
                let bytes = record.bytes.max(garbage::SMALL_BYTES);
                FileRecord { bytes, live_bytes: bytes, ..*record }
            }
            _ => *record,
        };
        self.files.values().map(candidate).collect()
    }

    /// Returns a row as it was written, from an offset on. Payloads before that are not read.
    pub(super) fn resolve(
        &self,
        ledger: Ledger<'_>,
        keyspace: Keyspace,
        mut stored: Bytes,
        mut from: usize,
    ) -> Result<Bytes> {
        if !row::has_references(keyspace, &stored) {
            stored.advance(from.min(stored.len()));
            return Ok(stored);
        }
        let mut row = row::decode(&stored).ok_or_else(|| ledger.corrupt())?;
        while let Some(rest) =
            row.parts.first().and_then(|(before, it)| from.checked_sub(before.len() + it.bytes as usize))
        {
            row.parts.remove(0);
            from = rest;
        }
        let whole = row.assemble(|reference, into| self.read(ledger, reference, into))?;
        Ok(whole.slice(from.min(whole.len())..))
    }

    fn read(&self, ledger: Ledger<'_>, reference: Reference, into: &mut Vec<u8>) -> Result<()> {
        let origin = reference.origin;
        let (_, (record, file)) = self.files.get_prev(&origin.file).ok_or_else(|| ledger.corrupt())?;
        let offset = if record.number == origin.file { origin.offset } else { ledger.entry(origin)?.offset };
        file.read(offset, reference, into)
    }

    fn records(&self) -> impl Iterator<Item = FileRecord> {
        self.files.values().map(|(record, _)| *record)
    }

    fn insert(&mut self, first: u64, record: FileRecord, file: ValueFile) {
        (self.next, self.bytes) = (self.next.max(record.number + 1), self.bytes + record.bytes);
        self.files.insert(first, (record, Arc::new(file)));
    }
}

/// Returns the part of a stored row before its first reference, or `None` if it is damaged.
pub(super) fn start(keyspace: Keyspace, stored: Bytes) -> Option<RowStart> {
    if !row::has_references(keyspace, &stored) {
        return Some(stored.into());
    }
    let row = row::decode(&stored)?;
    Some(RowStart { len: row.bytes(), bytes: row.parts.into_iter().next()?.0 })
}

/// Returns a stored row of the data between other bytes, if it ends with a reference.
pub(super) fn splice(before: &[u8], stored: &[u8], after: &[u8]) -> Option<Bytes> {
    let mut row = row::decode(stored).filter(|row| row.rest.is_empty())?;
    let (first, _) = row.parts.first_mut()?;
    *first = [before, first].concat().into();
    row.rest = Bytes::copy_from_slice(after);
    Some(row.encode())
}

/// Returns whether a row of a batch is a result of [`splice`].
pub(super) fn is_spliced(keyspace: Keyspace, row: &[u8]) -> bool {
    keyspace == Keyspace::History && row::decode(row).is_some()
}

/// Refuses a row that would be taken for a reference or for a part of the ledger.
pub(super) fn check_unreserved(keyspace: Keyspace, key: &[u8], value: &[u8]) -> Result<()> {
    if ledger::has(keyspace, key) || row::has_references(keyspace, value) {
        return Err(Error::Refused {
            what: "a row",
            reason: "it starts with bytes that the store reserves".to_owned(),
        });
    }
    Ok(())
}
