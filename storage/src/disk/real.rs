//! The disk of the operating system.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use super::file::{RealFile, refused};
use super::{Disk, DiskFile, DiskLock, OpenMode, Space, write_zeroes};
use crate::{Error, Result};

/// The file system of the operating system.
#[derive(Debug, Default, Clone, Copy)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read => &mut options,
            OpenMode::Write | OpenMode::WriteDirect => options.write(true),
            OpenMode::Create => options.write(true).create(true).truncate(false),
            OpenMode::CreateNew => options.write(true).create_new(true),
        };
        let file = options.open(path).map_err(|e| refused("open", path, e))?;
        let file = RealFile { file, path: path.to_owned() };
        #[cfg(target_os = "linux")]
        if mode == OpenMode::WriteDirect {
            return Ok(match super::direct::DirectFile::over(file) {
                Ok(direct) => Arc::new(direct),
                Err(file) => Arc::new(file),
            });
        }
        Ok(Arc::new(file))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        fs::rename(from, to).map_err(|e| refused("rename", from, e))
    }

    fn remove(&self, path: &Path) -> Result<()> {
        match fs::remove_file(path) {
            Err(e) if e.kind() != ErrorKind::NotFound => Err(refused("remove", path, e)),
            _ => Ok(()),
        }
    }

    fn list(&self, dir: &Path) -> Result<Vec<OsString>> {
        let entries = fs::read_dir(dir).map_err(|e| refused("list", dir, e))?;
        let mut names = entries
            .map(|entry| entry.map(|e| e.file_name()))
            .collect::<io::Result<Vec<_>>>()
            .map_err(|e| refused("list", dir, e))?;
        names.sort();
        Ok(names)
    }

    fn create_dir_all(&self, dir: &Path) -> Result<()> {
        fs::create_dir_all(dir).map_err(|e| refused("create directory", dir, e))
    }

    fn sync_dir(&self, dir: &Path) -> Result<()> {
        File::open(dir).and_then(|d| d.sync_all()).map_err(|e| refused("fsync directory", dir, e))
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)
            .map_err(|e| refused("open", path, e))?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(RealLock { file })),
            Err(TryLockError::WouldBlock) => Err(Error::Locked { path: path.to_owned() }),
            Err(TryLockError::Error(e)) => Err(refused("lock", path, e)),
        }
    }

    fn free_bytes(&self, dir: &Path) -> Result<u64> {
        Ok(self.free_space(dir)?.bytes)
    }

    fn total_bytes(&self, dir: &Path) -> Result<u64> {
        Ok(self.total_space(dir)?.bytes)
    }

    fn free_space(&self, dir: &Path) -> Result<Space> {
        Ok(free_and_total(dir)?.0)
    }

    fn total_space(&self, dir: &Path) -> Result<Space> {
        Ok(free_and_total(dir)?.1)
    }

    fn allocate(&self, path: &Path, bytes: u64) -> Result<()> {
        use rustix::fs::{FallocateFlags, fallocate};
        use rustix::io::Errno;
        let file = File::create_new(path).map_err(|e| refused("create", path, e))?;
        let allocated = match fallocate(&file, FallocateFlags::empty(), 0, bytes) {
            Ok(()) => Ok(()),
            Err(error @ (Errno::NOSPC | Errno::DQUOT)) => Err(refused("allocate", path, error.into())),
            // ext3, NFS before 4.2 and many FUSE file systems do not support the call, and report that with
            // different errors. NFS reports a lack of space only on sync.
            Err(_) => {
                let file = RealFile { file, path: path.to_owned() };
                write_zeroes(&file, bytes).and_then(|()| file.sync_data())
            }
        };
        if allocated.is_err() {
            self.remove(path)?;
        }
        allocated
    }
}

/// Some network and FUSE file systems count no blocks, and btrfs counts no inodes: they report 0 of 0.
fn free_and_total(dir: &Path) -> Result<(Space, Space)> {
    let stat = rustix::fs::statvfs(dir).map_err(|e| refused("statvfs", dir, e.into()))?;
    let (mut free, mut total) = (Space::UNLIMITED, Space::UNLIMITED);
    if stat.f_blocks != 0 {
        free.bytes = stat.f_bavail.saturating_mul(stat.f_frsize);
        total.bytes = stat.f_blocks.saturating_mul(stat.f_frsize);
    }
    if stat.f_files != 0 && stat.f_favail <= stat.f_files {
        (free.inodes, total.inodes) = (stat.f_favail, stat.f_files);
    }
    Ok((free, total))
}

#[derive(Debug)]
struct RealLock {
    file: File,
}

impl DiskLock for RealLock {}

impl Drop for RealLock {
    fn drop(&mut self) {
        // Unlock explicitly: a lock is otherwise held until the last descriptor of its file is closed, and a
        // child process that is being spawned briefly holds copies of all descriptors.
        if let Err(error) = self.file.unlock() {
            tracing::warn!(%error, "failed to release a file lock; it is released when the process exits");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_is_released_on_drop_even_if_a_starting_child_has_a_copy() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let held = RealLock { file: File::create(&path).unwrap() };
        held.file.try_lock().unwrap();
        let copy = held.file.try_clone().unwrap();
        assert!(matches!(RealDisk.lock(&path), Err(Error::Locked { .. })));
        drop(held);
        drop(RealDisk.lock(&path).unwrap());
        drop(copy);
    }
}
