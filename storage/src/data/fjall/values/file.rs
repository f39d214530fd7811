//! One value file: payloads back to back, written once. It ends with a list of the payloads that have their origin in
//! another file, by which a salvage finds them without the ledger.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Buf;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use super::ledger::FileRecord;
use super::row::{Origin, Reference};
use crate::disk::dirs::{create_dir, sync_dir};
use crate::disk::lenient::read_range;
use crate::{Error, Result};

/// The directory of the files, in that of their database.
pub(crate) const DIR: &str = "values";
/// The size from which a writer passes its bytes to the file system.
const WRITE_BYTES: usize = 512 << 10;
/// The size of an item of the list: an origin and an offset.
const ITEM_BYTES: usize = 24;

/// A file is opened for each read, because a node may have more of them than descriptors.
pub(super) struct ValueFile {
    pub(super) path: PathBuf,
    is_released: AtomicBool,
    /// Set when a rewrite has found a damaged payload.
    pub(super) is_damaged: AtomicBool,
}

impl ValueFile {
    pub(super) fn new(database: &Path, number: u64) -> Self {
        ValueFile {
            path: database.join(format!("{DIR}/{number}")),
            is_released: AtomicBool::new(false),
            is_damaged: AtomicBool::new(false),
        }
    }

    /// Removes the file once no view has it. The durable ledger must not list it.
    pub(super) fn release(&self) {
        self.is_released.store(true, Ordering::Relaxed);
    }

    pub(super) fn check_size(&self, bytes: u64) -> Result<()> {
        let found = std::fs::metadata(&self.path).map_err(|error| self.unreadable(error))?.len();
        if found == bytes { Ok(()) } else { Err(self.corrupt(found.min(bytes), "wrong size")) }
    }

    /// Appends a verified payload.
    pub(super) fn read(&self, offset: u64, reference: Reference, into: &mut Vec<u8>) -> Result<()> {
        let start = into.len();
        self.read_stored(offset, reference.stored_bytes, into)?;
        if unpack(reference, into, start) { Ok(()) } else { Err(self.corrupt(offset, "checksum mismatch")) }
    }

    /// Returns the origins and offsets in the list, which may be damaged.
    pub(super) fn moved(&self) -> Result<Vec<(Origin, u64)>> {
        let size = std::fs::metadata(&self.path).map_err(|error| Error::io("read", &self.path, error))?.len();
        let end = size.saturating_sub(8);
        let bytes = read_range(&self.path, end, 8)?.as_slice().try_get_u64_le().unwrap_or(0);
        let Some(start) = end.checked_sub(bytes) else { return Ok(Vec::new()) };
        let item = |item: &[u8; ITEM_BYTES]| {
            let mut item = item.as_slice();
            (Origin { file: item.get_u64_le(), offset: item.get_u64_le() }, item.get_u64_le())
        };
        Ok(read_range(&self.path, start, bytes as usize)?.as_chunks().0.iter().map(item).collect())
    }

    fn read_stored(&self, offset: u64, bytes: u32, into: &mut Vec<u8>) -> Result<()> {
        let start = into.len();
        into.resize(start + bytes as usize, 0);
        File::open(&self.path)
            .and_then(|file| file.read_exact_at(&mut into[start..], offset))
            .map_err(|error| self.unreadable(error))
    }

    fn unreadable(&self, error: std::io::Error) -> Error {
        match error.kind() {
            ErrorKind::NotFound => self.corrupt(0, "it is missing"),
            ErrorKind::UnexpectedEof => self.corrupt(0, "wrong size"),
            _ => Error::io("read", &self.path, error),
        }
    }

    fn corrupt(&self, offset: u64, cause: &str) -> Error {
        Error::Corrupt { path: self.path.clone(), offset, what: format!("value file: {cause}") }
    }
}

impl Drop for ValueFile {
    fn drop(&mut self) {
        if *self.is_released.get_mut()
            && let Err(error) = std::fs::remove_file(&self.path)
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!(%error, path = %self.path.display(), "failed to remove a value file; it stays until the next start");
        }
    }
}

/// Turns the stored bytes from `start` on into their payload, and returns whether that is intact.
pub(super) fn unpack(reference: Reference, bytes: &mut Vec<u8>, start: usize) -> bool {
    if reference.stored_bytes < reference.bytes {
        let packed = bytes.split_off(start);
        bytes.resize(start + reference.bytes as usize, 0);
        if lz4_flex::block::decompress_into(&packed, &mut bytes[start..]).is_err() {
            return false;
        }
    }
    xxh3_64(&bytes[start..]) == reference.checksum
}

/// Writes a file, which is removed unless it is finished.
pub(super) struct FileWriter {
    file: File,
    handle: ValueFile,
    /// The origin of the next payload.
    end: Origin,
    pending: Vec<u8>,
    packed: Vec<u8>,
    list: Vec<u8>,
    hasher: Xxh3Default,
}

impl FileWriter {
    pub(super) fn create(database: &Path, number: u64) -> Result<Self> {
        create_dir(&database.join(DIR))?;
        let handle = ValueFile::new(database, number);
        let file =
            File::create_new(&handle.path).map_err(|error| Error::io("create", &handle.path, error))?;
        handle.release();
        let end = Origin { file: number, offset: 0 };
        Ok(FileWriter {
            file,
            handle,
            end,
            pending: Vec::new(),
            packed: Vec::new(),
            list: Vec::new(),
            hasher: Xxh3Default::new(),
        })
    }

    /// Appends a payload, compressed if that saves an eighth.
    pub(super) fn add(&mut self, payload: &[u8], checksum: u64) -> Result<Reference> {
        self.packed.resize(lz4_flex::block::get_maximum_output_size(payload.len()), 0);
        let stored = match lz4_flex::block::compress_into(payload, &mut self.packed) {
            Ok(bytes) if bytes < payload.len() / 8 * 7 => &self.packed[..bytes],
            _ => payload,
        };
        self.pending.extend_from_slice(stored);
        let (stored_bytes, bytes) = (stored.len() as u32, payload.len() as u32);
        Ok(Reference { origin: self.advance(stored_bytes)?, stored_bytes, bytes, checksum })
    }

    /// Appends a verified payload of another file, and returns its new offset.
    pub(super) fn copy(&mut self, from: &ValueFile, offset: u64, reference: Reference) -> Result<u64> {
        self.packed.clear();
        from.read_stored(offset, reference.stored_bytes, &mut self.packed)?;
        self.pending.extend_from_slice(&self.packed);
        if !unpack(reference, &mut self.packed, 0) {
            return Err(from.corrupt(offset, "checksum mismatch"));
        }
        self.list.extend(
            [reference.origin.file, reference.origin.offset, self.end.offset]
                .into_iter()
                .flat_map(u64::to_le_bytes),
        );
        Ok(self.advance(reference.stored_bytes)?.offset)
    }

    /// Returns the size of the payloads so far.
    pub(super) fn bytes(&self) -> u64 {
        self.end.offset
    }

    /// Makes the file and its name durable.
    pub(super) fn finish(mut self) -> Result<(FileRecord, ValueFile)> {
        self.list.extend((self.list.len() as u64).to_le_bytes());
        self.pending.extend_from_slice(&self.list);
        self.write_pending()?;
        self.file.sync_all().map_err(|error| Error::io("fsync", &self.handle.path, error))?;
        self.handle.path.ancestors().skip(1).take(2).try_for_each(sync_dir)?;
        *self.handle.is_released.get_mut() = false;
        let Origin { file: number, offset: bytes } = self.end;
        Ok((
            FileRecord {
                number,
                bytes,
                list_bytes: self.list.len() as u64,
                live_bytes: bytes,
                xxh3: self.hasher.digest128(),
            },
            self.handle,
        ))
    }

    fn advance(&mut self, bytes: u32) -> Result<Origin> {
        let start = self.end;
        self.end.offset += u64::from(bytes);
        if self.pending.len() >= WRITE_BYTES {
            self.write_pending()?;
        }
        Ok(start)
    }

    fn write_pending(&mut self) -> Result<()> {
        self.hasher.update(&self.pending);
        self.file.write_all(&self.pending).map_err(|error| Error::io("write", &self.handle.path, error))?;
        self.pending.clear();
        Ok(())
    }
}
