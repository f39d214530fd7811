//! The disk abstraction. Every byte that this crate writes itself goes through [`Disk`].
//!
//! There are two implementations: [`RealDisk`] and, with the `testing` feature, `SimDisk`, which loses, tears
//! and reorders unsynced writes. A file's contents are durable after [`DiskFile::sync_data`]; its *name* is
//! durable after [`Disk::sync_dir`] of its directory. There are no other guarantees.

mod again;
#[cfg(target_os = "linux")]
mod direct;
pub(crate) mod dirs;
mod file;
pub(crate) mod lenient;
mod margin;
mod real;
#[cfg(feature = "testing")]
mod sim;

use std::ffi::OsString;
use std::fmt::Debug;
use std::path::Path;
use std::sync::Arc;

pub(crate) use again::write_again;
pub use margin::{Margin, Space};
pub use real::RealDisk;
#[cfg(feature = "testing")]
pub use sim::{Fault, SimDisk};

use crate::Result;

/// Memory alignment at which every disk accepts a buffer directly.
pub(crate) const ALIGNED: usize = 4096;

/// How a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// Opens an existing file for reading.
    Read,
    /// Opens an existing file for reading and writing.
    Write,
    /// Like [`OpenMode::Write`], for a file that is synced after each write. Writes of whole 512-byte blocks
    /// from memory aligned to 4096 bytes bypass the page cache where that is supported. Readers see no
    /// difference.
    WriteDirect,
    /// Opens a file for reading and writing, creating it if absent. Existing contents are kept.
    Create,
    /// Creates a file for reading and writing. It must not exist yet.
    CreateNew,
}

/// A file system.
pub trait Disk: Send + Sync + Debug {
    /// Opens a file. Fails with [`crate::Error::NotFound`] if it is missing, unless the mode creates it.
    fn open(&self, path: &Path, mode: OpenMode) -> Result<Arc<dyn DiskFile>>;

    /// Renames `from` to `to`, replacing any existing file. Durable after [`Disk::sync_dir`].
    fn rename(&self, from: &Path, to: &Path) -> Result<()>;

    /// Removes a file, if it exists. Durable after [`Disk::sync_dir`].
    fn remove(&self, path: &Path) -> Result<()>;

    /// Returns the sorted names in a directory. Fails with [`crate::Error::NotFound`] if the directory is
    /// missing.
    fn list(&self, dir: &Path) -> Result<Vec<OsString>>;

    /// Creates a directory and its parents, unless they exist.
    fn create_dir_all(&self, dir: &Path) -> Result<()>;

    /// Makes the entries of a directory durable.
    fn sync_dir(&self, dir: &Path) -> Result<()>;

    /// Locks a file exclusively, creating it if absent. The lock is released when the guard is dropped.
    ///
    /// # Errors
    /// [`crate::Error::Locked`] if the lock is already held. Never waits.
    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>>;

    /// Returns how many bytes this process can still write under `dir`, or `u64::MAX` if unknown.
    fn free_bytes(&self, dir: &Path) -> Result<u64>;

    /// Returns the total size of the file system that contains `dir`, or `u64::MAX` if unknown.
    fn total_bytes(&self, _dir: &Path) -> Result<u64> {
        Ok(u64::MAX)
    }

    /// [`Disk::free_bytes`], with the inodes that this process may still use.
    fn free_space(&self, dir: &Path) -> Result<Space> {
        Ok(Space { bytes: self.free_bytes(dir)?, ..Space::UNLIMITED })
    }

    /// [`Disk::total_bytes`], with the inodes of the file system.
    fn total_space(&self, dir: &Path) -> Result<Space> {
        Ok(Space { bytes: self.total_bytes(dir)?, ..Space::UNLIMITED })
    }

    /// Creates a file with unspecified contents that occupies `bytes` bytes of the disk. Leaves no file on
    /// failure.
    fn allocate(&self, path: &Path, bytes: u64) -> Result<()> {
        let written = write_zeroes(&*self.open(path, OpenMode::CreateNew)?, bytes);
        if written.is_err() {
            self.remove(path)?;
        }
        written
    }
}

/// Atomically replaces the file `name` in `dir`, by way of the file `partial`. Durable on return.
///
/// # Errors
/// Any disk error. The file then has either its old or its new contents.
pub fn replace_file(disk: &dyn Disk, dir: &Path, partial: &str, name: &str, bytes: &[u8]) -> Result<()> {
    let partial = dir.join(partial);
    disk.remove(&partial)?;
    let file = disk.open(&partial, OpenMode::CreateNew)?;
    file.write_at(bytes, 0)?;
    file.sync_all()?;
    disk.rename(&partial, &dir.join(name))?;
    disk.sync_dir(dir)
}

/// Fills a new file with `bytes` zeroes.
fn write_zeroes(file: &dyn DiskFile, bytes: u64) -> Result<()> {
    let zeroes = vec![0; bytes.min(1 << 20) as usize];
    let mut at = 0;
    while at < bytes {
        let len = (bytes - at).min(zeroes.len() as u64);
        file.write_at(&zeroes[..len as usize], at)?;
        at += len;
    }
    Ok(())
}

/// An open file. It may be used from several threads.
pub trait DiskFile: Send + Sync + Debug {
    /// Writes all bytes at an offset, extending the file if necessary.
    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()>;

    /// Reads at an offset until `into` is full or the file ends. Returns the number of bytes read.
    fn read_at(&self, into: &mut [u8], offset: u64) -> Result<usize>;

    /// Makes all bytes written so far, and the length, durable.
    fn sync_data(&self) -> Result<()>;

    /// Like [`DiskFile::sync_data`], but also syncs timestamps and other metadata.
    fn sync_all(&self) -> Result<()>;

    /// Truncates the file or extends it with zeroes.
    fn set_len(&self, len: u64) -> Result<()>;

    /// Returns the current length.
    fn len(&self) -> Result<u64>;

    /// Returns whether the file is empty.
    fn is_empty(&self) -> Result<bool> {
        Ok(self.len()? == 0)
    }
}

/// An exclusive lock, held until dropped.
pub trait DiskLock: Send + Sync + Debug {}
