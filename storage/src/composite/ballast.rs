//! The ballast: bytes and inodes that a node holds without using them. It releases them when other programs have filled the
//! disk, so that it can start and accept deletes. A node works without a ballast, so a failure to create one is only logged.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::directory::{BALLAST, INODE_BALLAST};
use super::disk_space::{DiskMeasurement, DiskSpaceState};
use crate::disk::{Disk, Margin, OpenMode, Space};
use crate::error::if_found;
use crate::{Error, Result};

/// Number of empty files in the inode ballast: enough to leave the state [`DiskSpaceState::Full`].
const INODES: u64 = 128;
/// The size of the ballast, and its size while a node has little data to flush and merge.
const FULL_BYTES: u64 = 64 << 20;
const FIRST_BYTES: u64 = 16 << 20;
/// Delay before retrying after a failure to create the ballast.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The ballast of one data directory.
#[derive(Debug)]
pub(super) struct Ballast {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The size of the file, or 0 if it is not known to exist.
    bytes: u64,
    has_inodes: bool,
    retry_at: Duration,
}

impl Ballast {
    pub(super) fn new(disk: Arc<dyn Disk>, dir: &Path) -> Self {
        Ballast { disk, dir: dir.to_owned(), bytes: 0, has_inodes: false, retry_at: Duration::ZERO }
    }

    /// Releases the bytes or the inodes, if less than the margin of them is free. Returns whether anything
    /// was removed.
    pub(super) fn release(&mut self, free: Space, margin: Margin) -> Result<bool> {
        let mut released = false;
        if free.bytes < margin.space().bytes && self.file_exists()? {
            let path = self.dir.join(BALLAST);
            tracing::warn!(path = %path.display(), "the disk is full: removing the ballast");
            self.disk.remove(&path)?;
            (self.bytes, released) = (0, true);
        }
        let path = self.dir.join(INODE_BALLAST);
        if free.inodes < margin.space().inodes && remove_files(&*self.disk, &path)? {
            tracing::warn!(path = %path.display(), "the disk is out of inodes: removed the ballast");
            (self.has_inodes, released) = (false, true);
        }
        Ok(released)
    }

    /// Creates the parts that are missing, once the disk has ample space for them.
    pub(super) fn restore(&mut self, measured: &DiskMeasurement, now: Duration) {
        if measured.total.bytes == u64::MAX
            || measured.state() != DiskSpaceState::Ample
            || now < self.retry_at
        {
            return;
        }
        match self.create(measured) {
            // Another program took the space.
            Ok(()) | Err(Error::Full { .. }) => {}
            Err(error) => {
                tracing::warn!(%error, "failed to create the ballast, continuing without it");
                self.retry_at = now + RETRY_INTERVAL;
            }
        }
    }

    fn create(&mut self, measured: &DiskMeasurement) -> Result<()> {
        let spare = measured.free().minus(DiskMeasurement { was_low: true, ..*measured }.kept());
        // Enough for a start and many deletes, and no more than a small disk can spare.
        let most = if measured.rewrite.bytes < FIRST_BYTES / 4 { FIRST_BYTES } else { FULL_BYTES };
        let bytes = (measured.total.bytes / 32).clamp(Margin::Log.space().bytes, most);
        if self.bytes < bytes && spare.bytes >= 2 * bytes {
            let path = self.dir.join(BALLAST);
            if !self.file_exists()? || self.disk.open(&path, OpenMode::Read)?.len()? < bytes {
                self.bytes = 0;
                self.disk.remove(&path)?;
                self.disk.allocate(&path, bytes)?;
            }
            self.bytes = bytes;
        }
        if !self.has_inodes && spare.inodes >= 2 * INODES {
            let dir = self.dir.join(INODE_BALLAST);
            self.disk.create_dir_all(&dir)?;
            for number in 0..INODES {
                self.disk.open(&dir.join(number.to_string()), OpenMode::Create)?;
            }
            self.has_inodes = true;
        }
        Ok(())
    }

    fn file_exists(&self) -> Result<bool> {
        Ok(self.disk.list(&self.dir)?.iter().any(|name| name == BALLAST))
    }
}

/// Removes the files of a directory, which may be missing. Returns whether there were any.
pub(super) fn remove_files(disk: &dyn Disk, dir: &Path) -> Result<bool> {
    let Some(names) = if_found(disk.list(dir))? else { return Ok(false) };
    names.iter().try_for_each(|name| disk.remove(&dir.join(name)))?;
    Ok(!names.is_empty())
}
