//! The format of fjall's journals, and the checks for corruption that fjall does not report.
//!
//! Cause: fjall stops replaying a journal at the first entry that it cannot decode and truncates the rest
//! (fjall, `journal/reader.rs`), so one flipped bit silently discards every later batch. If there is no journal
//! at all, it does not restore its sequence number (`recover` in `db.rs`). These rules are therefore enforced:
//! - a journal in which a valid batch follows an invalid one is corrupt, unless the invalid one has zeroes up
//!   to the end of a page, which is what a power failure leaves of pages that were never synced;
//! - everything recorded at a clean close must still exist;
//! - a database must have a journal, even an empty one;
//! - a torn tail is truncated first, because fjall refuses to open if the tear is inside a value.
//!
//! Limitation: after an unclean shutdown, a corrupt last batch cannot be distinguished from a torn one.
//!
//! A journal is a sequence of batches: `01` items (4) sequence (8), the items, `03` xxh3-64 of the items (8)
//! `FJL 03`. An item is `02` type (1) codec (1) keyspace (8) key length (2) value length (4) stored length
//! (4) key value, or `04` keyspace (8). All integers are little-endian (fjall 3.1, `journal/entry.rs`).

use std::fs::File;
use std::io::Read;

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use bytes::{BufMut, Bytes};
use xxhash_rust::xxh3::xxh3_64;

use super::trees::Trees;
use crate::data::{MAX_VALUE_BYTES, WriteBatch};
use crate::disk::dirs::list_if_exists;
use crate::disk::{self, Disk, RealDisk};
use crate::repair::one_bit;
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

const START: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;
const CLEAR: u8 = 4;
const START_BYTES: usize = 13;
const TRAILER: &[u8] = b"FJL\x03";
const PAGE_BYTES: usize = 4096;
const SECTOR_BYTES: usize = 512;
/// Minimum run of zeroes at the end of a page that counts as a hole.
const HOLE_BYTES: usize = 16;

/// The end of a journal's last valid batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JournalEnd {
    /// The number in the journal's file name.
    pub(crate) number: u64,
    pub(crate) bytes: u64,
}

/// Held while a journal is in memory. A journal can exceed 64 MiB, and all shards of a node read theirs at
/// startup and for checkpoints. Reading them concurrently would exhaust the memory of a small container.
static IN_MEMORY: Mutex<()> = Mutex::new(());

fn one_in_memory() -> MutexGuard<'static, ()> {
    IN_MEMORY.lock().unpoisoned()
}

/// Verifies the journals of a database and returns their ends, oldest first.
///
/// # Errors
/// [`Error::Corrupt`] if a journal is corrupt before its end.
pub(crate) fn inspect(dir: &Path) -> Result<Vec<JournalEnd>> {
    let mut found = Vec::new();
    for (number, path) in journals(dir)? {
        let _turn = one_in_memory();
        let bytes = read_data(&path)?;
        let end = valid_prefix(&bytes);
        check_rest(&bytes, end).map_err(|what| Error::Corrupt { path, offset: end as u64, what })?;
        found.push(JournalEnd { number, bytes: end as u64 });
    }
    Ok(found)
}

/// Rewrites the journals of an open database with the bytes read from them, in case a sync failed in a
/// previous process: see [`disk::write_again`]. There must be no concurrent writes to the database.
///
/// # Errors
/// Any disk error.
pub(crate) fn write_again(dir: &Path) -> Result<()> {
    for (_, path) in journals(dir)? {
        let _turn = one_in_memory();
        // Bytes after the valid batches are irrelevant, and may be a hole that uses no space.
        let written = read_data(&path).map(|bytes| valid_prefix(&bytes) as u64).and_then(|end| match end {
            0 => Ok(()),
            end => disk::write_again(&RealDisk, &path, 0..end),
        });
        match written {
            // The journal was removed: its batches are in tables, which fjall has synced.
            Err(_) if !path.exists() => {}
            written => written?,
        }
    }
    Ok(())
}

/// Truncates the torn tail of the newest journal of a database that was [inspected](inspect).
///
/// # Errors
/// [`Error::Locked`] if the database is open, or any disk error.
pub(crate) fn cut_tail(dir: &Path) -> Result<()> {
    let Some((_, path)) = journals(dir)?.pop() else { return Ok(()) };
    let _turn = one_in_memory();
    let bytes = read_data(&path)?;
    let end = valid_prefix(&bytes);
    if bytes[end..].iter().all(|byte| *byte == 0) {
        return Ok(());
    }
    let _lock = RealDisk.lock(&dir.join("lock"))?;
    let file = File::options().write(true).open(&path);
    let truncated = file.and_then(|file| file.set_len(end as u64).and_then(|()| file.sync_all()));
    truncated.map_err(|error| Error::io("truncate", path, error))
}

/// Encodes the next batch of a database. All its operations have one sequence number, so only the last on each key is
/// kept.
pub(crate) fn encode(batch: &WriteBatch, trees: &Trees) -> Vec<u8> {
    let mut operations: Vec<_> = batch.operations.iter().rev().collect();
    operations.sort_by_key(|(keyspace, key, _)| (*keyspace, key));
    operations.dedup_by_key(|(keyspace, key, _)| (*keyspace, key));
    let mut bytes = vec![START];
    bytes.put_u32_le(operations.len() as u32);
    bytes.put_u64_le(trees.next_sequence());
    for (keyspace, key, value) in operations {
        bytes.put_slice(&[ITEM, u8::from(value.is_none()), 0]);
        bytes.put_u64_le(trees.keyspaces[keyspace.slot()].id());
        bytes.put_u16_le(key.len() as u16);
        let value = value.as_deref().unwrap_or_default();
        bytes.put_u32_le(value.len() as u32);
        bytes.put_u32_le(value.len() as u32);
        bytes.put_slice(key);
        bytes.put_slice(value);
    }
    let checksum = xxh3_64(&bytes[START_BYTES..]);
    bytes.put_u8(END);
    bytes.put_u64_le(checksum);
    bytes.put_slice(TRAILER);
    bytes
}

/// A row of a journal.
pub(super) struct Item {
    pub(super) tree: u64,
    pub(super) sequence: u64,
    pub(super) key: Bytes,
    /// `None` is a delete.
    pub(super) value: Option<Bytes>,
}

/// Passes the rows of all readable batches of a journal to `visit`. Returns whether acknowledged batches were
/// skipped. All batches up to `closed` were acknowledged.
pub(super) fn salvage(mut bytes: Vec<u8>, closed: u64, mut visit: impl FnMut(Item)) -> bool {
    let (mut at, mut has_gap) = (0, false);
    loop {
        if let Some(end) = batch_end(&bytes, at) {
            items(&bytes[at..end]).for_each(&mut visit);
            at = end;
            continue;
        }
        if at as u64 >= closed && check_rest(&bytes, at).is_ok() {
            return has_gap;
        }
        let next = (at + 1..bytes.len()).find(|&at| batch_end(&bytes, at).is_some());
        let end = next.unwrap_or_else(|| bytes.len().min(closed as usize)).max(at);
        if !one_bit(&mut bytes[at..end], |batch| batch_end(batch, 0).is_some()) {
            let Some(next) = next else { return true };
            (at, has_gap) = (next, true);
        }
    }
}

/// Iterates over the rows of a valid batch.
fn items(batch: &[u8]) -> impl Iterator<Item = Item> {
    let mut at = START_BYTES;
    std::iter::from_fn(move || {
        let &[ITEM, kind, codec] = batch.get(at..at + 3)? else { return None };
        let (tree, sequence) = (array(batch, at + 3)?, array(batch, 5)?);
        let length = MAX_VALUE_BYTES.min(u32::from_le_bytes(array(batch, at + 13)?) as usize);
        let key_end = at + 21 + usize::from(u16::from_le_bytes(array(batch, at + 11)?));
        let end = key_end + u32::from_le_bytes(array(batch, at + 17)?) as usize;
        let (key, stored) = (batch.get(at + 21..key_end)?, batch.get(key_end..end)?);
        let value =
            if codec == 0 { stored.to_vec() } else { lz4_flex::block::decompress(stored, length).ok()? };
        at = end;
        Some(Item {
            tree: u64::from_le_bytes(tree),
            sequence: u64::from_le_bytes(sequence),
            key: Bytes::copy_from_slice(key),
            value: (kind == 0).then(|| value.into()),
        })
    })
}

/// Returns the disk usage of a database's journals, in bytes.
pub(crate) fn stored_bytes(dir: &Path) -> Result<u64> {
    use std::os::unix::fs::MetadataExt;
    let mut bytes = 0;
    for (_, path) in journals(dir)? {
        match std::fs::metadata(&path) {
            // The unit is 512 bytes, regardless of the file system's block size.
            Ok(file) => bytes += file.blocks() * 512,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(Error::io("read", path, error)),
        }
    }
    Ok(bytes)
}

/// Returns the end of the newest journal, without checking the bytes after it.
pub(crate) fn newest_end(dir: &Path) -> Result<Option<JournalEnd>> {
    let Some((number, path)) = journals(dir)?.pop() else { return Ok(None) };
    let _turn = one_in_memory();
    let bytes = valid_prefix(&read_data(&path)?) as u64;
    Ok(Some(JournalEnd { number, bytes }))
}

/// Returns the journals of a database, sorted by number.
pub(crate) fn journals(dir: &Path) -> Result<Vec<(u64, PathBuf)>> {
    let mut found = Vec::new();
    for path in list_if_exists(dir)? {
        let number = path.extension().is_some_and(|end| end == "jnl").then(|| path.file_stem()).flatten();
        if let Some(number) = number.and_then(|number| number.to_str()?.parse().ok()) {
            found.push((number, path));
        }
    }
    found.sort();
    Ok(found)
}

/// Reads a file up to the end of its last data. A journal ends in a large hole.
pub(crate) fn read_data(path: &Path) -> Result<Vec<u8>> {
    use rustix::fs::{SeekFrom, seek};
    let fail = |error| Error::io("read", path, error);
    let file = File::open(path).map_err(fail)?;
    let len = file.metadata().map_err(fail)?.len();
    let mut end = 0;
    loop {
        match seek(&file, SeekFrom::Data(end)) {
            Ok(data) => end = seek(&file, SeekFrom::Hole(data)).unwrap_or(len),
            // No data follows. A new journal consists only of a hole.
            Err(rustix::io::Errno::NXIO) => break,
            // The file system does not support holes.
            Err(_) => {
                end = len;
                break;
            }
        }
    }
    seek(&file, SeekFrom::Start(0)).map_err(|error| fail(error.into()))?;
    let mut bytes = Vec::with_capacity(usize::try_from(end).unwrap_or_default());
    file.take(end).read_to_end(&mut bytes).map_err(fail)?;
    Ok(bytes)
}

/// Returns the end of the valid batches at the start of `bytes`.
fn valid_prefix(bytes: &[u8]) -> usize {
    let mut at = 0;
    while let Some(end) = batch_end(bytes, at) {
        at = end;
    }
    at
}

/// Checks the bytes after the valid batches, and describes any corruption.
fn check_rest(bytes: &[u8], end: usize) -> Result<(), String> {
    if bytes[end..].iter().all(|byte| *byte == 0) {
        return Ok(());
    }
    let Some(next) = (end + 1..bytes.len()).find(|&at| batch_end(bytes, at).is_some()) else {
        return Ok(());
    };
    if has_hole(bytes, end, next) || lacks_sector(bytes, end, next) {
        return Ok(());
    }
    Err(format!("fjall journal: invalid batch, followed by a valid one at {next}"))
}

/// Returns whether a page between `from` and `to` ends in zeroes, like a page that was written but never
/// synced.
fn has_hole(bytes: &[u8], from: usize, to: usize) -> bool {
    let first_page = (from / PAGE_BYTES + 1) * PAGE_BYTES;
    (first_page..=to).step_by(PAGE_BYTES).any(|page| {
        let tail = page.saturating_sub(HOLE_BYTES).max(from);
        bytes.get(tail..page).is_some_and(|tail| tail.len() == HOLE_BYTES && tail.iter().all(|b| *b == 0))
    })
}

/// Returns whether a sector has only zeroes between `from` and `to`, like one that a torn write left out.
fn lacks_sector(bytes: &[u8], from: usize, to: usize) -> bool {
    let first_end = (from / SECTOR_BYTES + 1) * SECTOR_BYTES;
    let mut ends = (first_end..=to).step_by(SECTOR_BYTES);
    ends.any(|end| bytes[from.max(end - SECTOR_BYTES)..end].iter().all(|byte| *byte == 0))
}

/// Returns the end of the batch at `start`, if it is valid.
fn batch_end(bytes: &[u8], start: usize) -> Option<usize> {
    if *bytes.get(start)? != START {
        return None;
    }
    let items = u32::from_le_bytes(array(bytes, start + 1)?);
    let first = start + START_BYTES;
    let mut at = first;
    for _ in 0..items {
        at = match *bytes.get(at)? {
            ITEM => {
                let key = usize::from(u16::from_le_bytes(array(bytes, at + 11)?));
                let stored = u32::from_le_bytes(array(bytes, at + 17)?) as usize;
                at.checked_add(21 + key)?.checked_add(stored)?
            }
            CLEAR => at + 9,
            _ => return None,
        };
    }
    let checksum = u64::from_le_bytes(array(bytes, at + 1)?);
    let sound = *bytes.get(at)? == END
        && bytes.get(at + 9..at + 13)? == TRAILER
        && xxh3_64(bytes.get(first..at)?) == checksum;
    sound.then_some(at + 13)
}

fn array<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use super::super::fixture;
    use super::*;

    #[test]
    fn fjall_silently_drops_the_batches_after_a_corrupt_one() {
        let dir = tempfile::tempdir().unwrap();
        let trees = fixture::open(dir.path());
        let ends = ["a", "b", "c"].map(|key| {
            fixture::put(&trees, key);
            inspect(dir.path()).unwrap()[0].bytes as usize
        });
        drop(trees);
        let path = dir.path().join("0.jnl");
        let mut bytes = read_data(&path).unwrap();
        assert!(0 < ends[0] && ends[0] < ends[1] && ends[1] < ends[2], "{ends:?}");
        assert!(bytes[ends[2]..].iter().all(|byte| *byte == 0), "every batch is parsed");
        bytes[ends[0]] ^= 0x80;
        std::fs::write(&path, bytes).unwrap();
        assert!(
            matches!(inspect(dir.path()), Err(Error::Corrupt { offset, .. }) if offset == ends[0] as u64)
        );
        let trees = fixture::open(dir.path());
        assert_eq!(["a", "b", "c"].map(|key| fixture::has(&trees, key)), [true, false, false]);
    }

    #[test]
    fn fjall_restores_its_sequence_number_only_if_there_is_a_journal() {
        let dir = tempfile::tempdir().unwrap();
        let trees = fixture::open(dir.path());
        fixture::put(&trees, "a");
        let last = trees.sequence();
        fixture::put_table(&trees, "b");
        drop(trees);
        let path = dir.path().join("0.jnl");
        std::fs::write(&path, b"").unwrap();
        assert!(fixture::open(dir.path()).sequence() > last);
        std::fs::remove_file(&path).unwrap();
        assert!(fixture::open(dir.path()).sequence() <= last);
    }
}
