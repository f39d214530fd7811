//! A wrapper around the real disk whose syncs can be blocked.

use std::ffi::OsString;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex};

use odgm_storage::Result;
use odgm_storage::disk::{Disk, DiskFile, DiskLock, OpenMode, RealDisk};

#[derive(Debug, Default)]
pub(crate) struct HeldDisk(Arc<Gate>);

#[derive(Debug, Default)]
struct Gate {
    held: Mutex<bool>,
    released: Condvar,
}

impl HeldDisk {
    /// Blocks all subsequent syncs until the returned guard is dropped.
    pub(crate) fn hold(&self) -> Held {
        *self.0.held.lock().unwrap() = true;
        Held(self.0.clone())
    }
}

/// Guard that blocks a disk. It also releases the disk when a test fails, because a blocked sync would
/// prevent the replica from closing.
pub(crate) struct Held(Arc<Gate>);

impl Drop for Held {
    fn drop(&mut self) {
        *self.0.held.lock().unwrap() = false;
        self.0.released.notify_all();
    }
}

impl Gate {
    fn pass(&self) {
        drop(self.released.wait_while(self.held.lock().unwrap(), |held| *held).unwrap());
    }
}

impl Disk for HeldDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(HeldFile { file: RealDisk.open(path, mode)?, gate: self.0.clone() }))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        RealDisk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> Result<()> {
        RealDisk.remove(path)
    }

    fn list(&self, dir: &Path) -> Result<Vec<OsString>> {
        RealDisk.list(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> Result<()> {
        RealDisk.create_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> Result<()> {
        RealDisk.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>> {
        RealDisk.lock(path)
    }

    fn free_bytes(&self, dir: &Path) -> Result<u64> {
        RealDisk.free_bytes(dir)
    }
}

#[derive(Debug)]
struct HeldFile {
    file: Arc<dyn DiskFile>,
    gate: Arc<Gate>,
}

impl DiskFile for HeldFile {
    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<()> {
        self.file.write_at(bytes, offset)
    }

    fn read_at(&self, into: &mut [u8], offset: u64) -> Result<usize> {
        self.file.read_at(into, offset)
    }

    fn sync_data(&self) -> Result<()> {
        self.gate.pass();
        self.file.sync_data()
    }

    fn sync_all(&self) -> Result<()> {
        self.gate.pass();
        self.file.sync_all()
    }

    fn set_len(&self, len: u64) -> Result<()> {
        self.file.set_len(len)
    }

    fn len(&self) -> Result<u64> {
        self.file.len()
    }
}
