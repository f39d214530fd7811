//! The journal in Fjall's format, which is the only one that versions before 0.4 read.
//!
//! It opens their data, serves a cluster until its upgrade to format 7 is finalized, and makes a store without a log
//! durable. Fjall replays it into memtables at an open, but never writes it: batches are appended here, and go to the
//! buffer like all others. Each flush starts the next file and removes the earlier ones, and leaves no `undo` file,
//! which versions before 0.3 would ignore.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::database::Database;
use super::pointer::{self, generation_dir};
use super::workarounds::journal::{self, JournalEnd};
use crate::data::{Durability, WriteBatch};
use crate::disk::dirs::sync_dir;
use crate::disk::{Disk, RealDisk};
use crate::{Error, Result};

/// The journal files of one database.
#[derive(Debug)]
pub(super) struct LegacyJournal {
    dir: PathBuf,
    /// The end of the newest file.
    end: JournalEnd,
    /// The newest file, from its first batch on.
    file: Option<File>,
    /// Whether any file has batches.
    has_batches: bool,
    usage: Usage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Usage {
    InUse,
    /// In use until the next flush, so that no table has a batch that the files lack while they exist.
    Leaving,
    Unused,
}

impl LegacyJournal {
    /// Takes over the files of a database that Fjall has opened.
    pub(super) fn open(dir: &Path) -> Result<Self> {
        let missing = || Error::NotFound { what: format!("a journal in {}", dir.display()) };
        let end = journal::newest_end(dir)?.ok_or_else(missing)?;
        let has_batches = end.bytes > 0 || journal::journals(dir)?.len() > 1;
        Ok(LegacyJournal { dir: dir.to_owned(), end, file: None, has_batches, usage: Usage::InUse })
    }

    /// Returns whether new batches must be appended.
    pub(super) fn is_in_use(&self) -> bool {
        self.usage != Usage::Unused
    }

    /// Returns whether [`LegacyJournal::leave`] was called.
    pub(super) fn is_left(&self) -> bool {
        self.usage != Usage::InUse
    }

    pub(super) fn has_batches(&self) -> bool {
        self.has_batches
    }

    /// Ends the use of the journal: at once if it is empty, otherwise with the next flush.
    pub(super) fn leave(&mut self) {
        self.usage = if self.has_batches { Usage::Leaving } else { Usage::Unused };
    }

    /// Appends a batch. Waits for free disk space.
    pub(super) fn append(&mut self, db: &Database, batch: &WriteBatch, durability: Durability) -> Result<()> {
        let bytes = journal::encode(batch, db.trees());
        db.space().await_batch(&self.dir, bytes.len() as u64)?;
        let path = self.path(self.end.number);
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(
                File::options().write(true).open(&path).map_err(|error| Error::io("open", &path, error))?,
            ),
        };
        self.has_batches = true;
        file.write_all_at(&bytes, self.end.bytes).map_err(|error| Error::io("write", &path, error))?;
        self.end.bytes += bytes.len() as u64;
        if durability == Durability::Now { self.sync() } else { Ok(()) }
    }

    /// Makes all batches durable. Those of earlier processes became durable at the open.
    pub(super) fn sync(&self) -> Result<()> {
        let synced = self.file.as_ref().map_or(Ok(()), File::sync_data);
        synced.map_err(|error| Error::io("fsync", self.path(self.end.number), error))
    }

    /// Returns a handle by which most of the file can be synced without blocking the writer.
    pub(super) fn unsynced(&self) -> Option<PathBuf> {
        self.file.as_ref().map(|_| self.path(self.end.number))
    }

    /// Starts the next file for a flush. Returns the earlier ones, which durably hold every batch of that flush.
    pub(super) fn seal(&mut self) -> Result<Vec<PathBuf>> {
        if !self.has_batches {
            return Ok(Vec::new());
        }
        self.sync()?;
        let earlier = journal::journals(&self.dir)?.into_iter().map(|(_, path)| path).collect();
        let next = self.path(self.end.number + 1);
        File::create_new(&next).map_err(|error| Error::io("create", &next, error))?;
        sync_dir(&self.dir)?;
        self.end = JournalEnd { number: self.end.number + 1, bytes: 0 };
        (self.file, self.has_batches) = (None, false);
        if self.is_left() {
            self.leave();
        }
        Ok(earlier)
    }

    /// Syncs the journal, and records how far it is valid.
    pub(super) fn close(&self, generation: u64) -> Result<()> {
        self.sync()?;
        self.dir.parent().map_or(Ok(()), |store| pointer::mark_closed(store, generation, &self.end))
    }

    fn path(&self, number: u64) -> PathBuf {
        self.dir.join(format!("{number}.jnl"))
    }
}

/// Durably removes the files that [`LegacyJournal::seal`] returned, once their batches are in tables.
///
/// Fjall replays the rows that are newer than all tables of their keyspace (`recover` in `db.rs`). An old row would
/// thus return once a later tombstone has been merged away.
pub(super) fn remove(journals: &[PathBuf]) -> Result<()> {
    for path in journals {
        let fail = |error| Error::io("remove", path, error);
        let file = File::options().write(true).open(path).map_err(fail)?;
        RealDisk.remove(path)?;
        path.parent().map_or(Ok(()), sync_dir)?;
        // Fjall keeps the file open, and with it the disk space.
        file.set_len(0).map_err(fail)?;
    }
    Ok(())
}

/// Checks the journals of generation `number` against the clean-close marker. Returns whether nothing was
/// written since a clean close.
pub(super) fn check(dir: &Path, number: u64) -> Result<bool> {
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
