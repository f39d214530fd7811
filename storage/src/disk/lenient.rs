//! Reads files from a disk that has unreadable sectors.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::{Error, Result};

/// The unit in which an unreadable part of a file is skipped.
const PAGE_BYTES: usize = 4096;

/// Reads a whole file like [`read_range`].
pub(crate) fn read_file(path: &Path) -> Result<Vec<u8>> {
    read_range(path, 0, usize::MAX)
}

/// Reads up to `length` bytes of a file. Sectors that the disk cannot read count as zeroes.
pub(crate) fn read_range(path: &Path, offset: u64, length: usize) -> Result<Vec<u8>> {
    let fail = |error| Error::io("read", path, error);
    let file = File::open(path).map_err(fail)?;
    let rest = file.metadata().map_err(fail)?.len().saturating_sub(offset);
    let mut bytes = vec![0; rest.min(length as u64) as usize];
    if file.read_exact_at(&mut bytes, offset).is_ok() {
        return Ok(bytes);
    }
    let (head, tail) = bytes
        .split_at_mut(((offset.next_multiple_of(PAGE_BYTES as u64) - offset).min(rest) as usize).min(length));
    let mut at = offset;
    for page in [head].into_iter().chain(tail.chunks_mut(PAGE_BYTES)) {
        match file.read_exact_at(page, at) {
            Err(error) if error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error()) => page.fill(0),
            read => read.map_err(fail)?,
        }
        at += page.len() as u64;
    }
    Ok(bytes)
}
