//! Rewrites data that a failed sync left only in memory.

use std::ops::Range;
use std::path::Path;

use super::{ALIGNED, Disk, DiskFile, OpenMode};
use crate::{Error, Result};

/// The smallest write that a disk accepts, for file systems with blocks smaller than [`ALIGNED`].
const SECTOR: usize = 512;

/// Reads a range of a file, writes it back and syncs it. Needs no free space on a file system that writes in
/// place. There must be no concurrent writes to the file, and the bytes around the range must be either on
/// disk or irrelevant.
///
/// After a failed sync, the kernel treats the bytes as written: a later process reads them from memory
/// although they may not be on disk. Syncing again has no effect. Rewriting them through the page cache is
/// not enough either: ext4 marks a new part of a file as written when its first write-back succeeds, and
/// never checks again for a page that is still in memory. The bytes would reach the disk but read as zeroes
/// after the next mount. A direct write forces the check.
///
/// A direct write also evicts any data that is cached together with these bytes, up to megabytes. The whole
/// range is therefore read first and written in a single call, which process termination does not interrupt.
pub(crate) fn write_again(disk: &dyn Disk, path: &Path, range: Range<u64>) -> Result<()> {
    let file = disk.open(path, OpenMode::WriteDirect)?;
    let len = file.len()?;
    let from = range.start - range.start % ALIGNED as u64;
    let used = usize::try_from(range.end.min(len).saturating_sub(from))
        .expect("a file that was read fits into memory");
    if used == 0 {
        return Ok(());
    }
    let mut buffer = vec![0; ALIGNED + used.next_multiple_of(ALIGNED)];
    let start = buffer.as_ptr().align_offset(ALIGNED);
    let blocks = &mut buffer[start..start + used.next_multiple_of(ALIGNED)];
    file.read_at(blocks, from)?;
    write(&*file, blocks, used, from)?;
    if file.len()? > len {
        file.set_len(len)?;
    }
    file.sync_all()
}

/// Writes whole blocks. The last one may extend past the end of the file.
fn write(file: &dyn DiskFile, blocks: &[u8], used: usize, at: u64) -> Result<()> {
    let least = used.next_multiple_of(SECTOR);
    match file.write_at(blocks, at) {
        // On a full disk with small blocks, the end of the last block needed a new allocation.
        Err(Error::Full { .. }) if least < blocks.len() => file.write_at(&blocks[..least], at),
        written => written,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::RealDisk;

    #[test]
    fn rewritten_file_keeps_its_contents_and_length() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        for len in [0, 1, 512, 4095, 4096, 4097, (1 << 20) - 1, 1 << 20, (2 << 20) + 5000] {
            let bytes: Vec<u8> = (0..len).map(|at| (at % 251) as u8 + 1).collect();
            for range in [0..u64::MAX, 0..1, 5000..6000, (1 << 20) - 1..(1 << 20) + 1] {
                std::fs::write(&path, &bytes).unwrap();
                write_again(&RealDisk, &path, range.clone()).unwrap();
                assert!(std::fs::read(&path).unwrap() == bytes, "{range:?} of {len} bytes");
            }
        }
    }
}
