//! Files whose whole-block writes bypass the page cache, with `O_DIRECT`.
//!
//! A writer that syncs after each write gains nothing from the page cache, and pays for it: the kernel has to
//! find the dirty pages again, and writes whole pages where blocks would suffice. With direct I/O, a disk
//! error is reported by the write itself, not by a later sync. Reads go through the page cache, which the
//! kernel keeps coherent.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::atomic::{AtomicBool, Ordering};

use super::file::{RealFile, refused};
use super::{ALIGNED, DiskFile};
use crate::Result;

/// Alignment of the offset and length of direct writes. No disk accepts smaller blocks.
const BLOCK: usize = 512;

/// A file with a second descriptor for direct writes.
#[derive(Debug)]
pub(super) struct DirectFile {
    file: RealFile,
    direct: File,
    /// Set once the file system has rejected a direct write.
    refused: AtomicBool,
}

impl DirectFile {
    /// Opens the direct descriptor. Returns the file unchanged as the error if the file system does not
    /// support it.
    pub(super) fn over(file: RealFile) -> std::result::Result<Self, RealFile> {
        let flag = i32::try_from(rustix::fs::OFlags::DIRECT.bits()).expect("a flag of open");
        match File::options().write(true).custom_flags(flag).open(&file.path) {
            Ok(direct) => Ok(DirectFile { file, direct, refused: AtomicBool::new(false) }),
            Err(_) => Err(file),
        }
    }

    fn accepts_direct(&self, bytes: &[u8], offset: u64) -> bool {
        bytes.len().is_multiple_of(BLOCK)
            && offset.is_multiple_of(BLOCK as u64)
            && bytes.as_ptr().align_offset(ALIGNED) == 0
            && !self.refused.load(Ordering::Relaxed)
    }
}

impl DiskFile for DirectFile {
    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        if self.accepts_direct(bytes, offset) {
            match self.direct.write_all_at(bytes, offset) {
                // The disk has larger blocks, or the file system does not support direct writes.
                Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => {
                    self.refused.store(true, Ordering::Relaxed);
                }
                written => return written.map_err(|error| refused("write", &self.file.path, error)),
            }
        }
        self.file.write_at(bytes, offset)
    }

    fn read_at(&self, into: &mut [u8], offset: u64) -> Result<usize> {
        self.file.read_at(into, offset)
    }

    fn sync_data(&self) -> Result<()> {
        self.file.sync_data()
    }

    fn sync_all(&self) -> Result<()> {
        self.file.sync_all()
    }

    fn set_len(&self, len: u64) -> Result<()> {
        self.file.set_len(len)
    }

    fn len(&self) -> Result<u64> {
        self.file.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file_in(dir: &std::path::Path) -> std::result::Result<DirectFile, RealFile> {
        let path = dir.join("file");
        let file = File::options().read(true).write(true).create_new(true).open(&path).unwrap();
        file.set_len(4 << 20).unwrap();
        DirectFile::over(RealFile { file, path })
    }

    /// Interleaves overlapping aligned and unaligned writes, and verifies the contents after each.
    fn is_coherent(file: &dyn DiskFile) {
        let mut expected = vec![0; 4 << 20];
        let writes: [(usize, usize); 7] =
            [(0, 512), (512, 3 << 20), (100, 7), (1024, 512), (1 << 20, 4608), (513, 4096), (0, 4 << 20)];
        for (n, (offset, len)) in writes.into_iter().enumerate() {
            let mut buffer = vec![0; len + ALIGNED];
            let start = buffer.as_ptr().align_offset(ALIGNED);
            let bytes = &mut buffer[start..start + len];
            bytes.iter_mut().enumerate().for_each(|(at, byte)| *byte = (at % 251 + n) as u8);
            file.write_at(bytes, offset as u64).unwrap();
            expected[offset..offset + len].copy_from_slice(bytes);
            let mut found = vec![0; expected.len()];
            assert_eq!(file.read_at(&mut found, 0).unwrap(), expected.len());
            assert!(found == expected, "write {n}");
            file.sync_data().unwrap();
        }
    }

    #[test]
    fn direct_and_buffered_writes_read_back_the_same() {
        let dir = tempfile::tempdir().unwrap();
        // Skip the test if the file system does not support direct I/O.
        let Ok(file) = file_in(dir.path()) else { return };
        is_coherent(&file);
    }

    #[test]
    fn file_that_rejects_direct_io_falls_back_to_buffered_writes() {
        let dir = tempfile::tempdir().unwrap();
        let Ok(mut file) = file_in(dir.path()) else { return };
        // This file returns "invalid argument" for anything but a number, as a disk does for blocks smaller
        // than its own.
        file.direct = File::options().write(true).open("/proc/self/oom_score_adj").unwrap();
        is_coherent(&file);
        assert!(file.refused.into_inner());
    }
}
