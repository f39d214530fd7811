//! An in-memory disk that simulates the worst permitted behavior of a real one.
//!
//! On [`SimDisk::crash`], unsynced data is lost, kept or torn, page by page and in any order. Names whose
//! directory was not synced may or may not survive. After a failed sync, the affected bytes never become
//! durable, however often the sync is retried. All outcomes are determined by the seed.

mod file;
mod inode;
mod names;
mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::sync::{Arc, MutexGuard};

use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;

use self::file::{SimFile, SimLock};
use self::inode::Inode;
use self::names::NameChange;
pub use self::state::Fault;
use self::state::{Shared, State, eio};
use super::{Disk, DiskFile, DiskLock, OpenMode};
use crate::{Error, Result};

/// A simulated disk. Clones refer to the same disk.
#[derive(Debug, Clone)]
pub struct SimDisk {
    state: Shared,
}

impl SimDisk {
    /// Creates an empty disk.
    pub fn new(seed: u64) -> Self {
        SimDisk {
            state: Shared::new(State {
                rng: Xoshiro256PlusPlus::seed_from_u64(seed),
                inodes: BTreeMap::new(),
                next_inode: 1,
                dirs: BTreeSet::new(),
                names: BTreeMap::new(),
                durable_names: BTreeMap::new(),
                name_changes: Vec::new(),
                locks: BTreeSet::new(),
                boot: 0,
                calls: 0,
                fault: None,
                dark: false,
                capacity: u64::MAX,
            }),
        }
    }

    /// Returns an independent disk with the same cached and durable contents, and no fault.
    pub fn fork(&self) -> SimDisk {
        let mut state = self.state().clone();
        state.locks.clear();
        state.fault = None;
        state.dark = false;
        SimDisk { state: Shared::new(state) }
    }

    /// Simulates a power failure and restart. The seed decides what happens to unsynced data; open files and
    /// locks are invalidated.
    pub fn crash(&self) {
        self.state().crash();
    }

    /// Returns the number of modifying and syncing calls so far. These are the points at which a fault can be
    /// injected.
    pub fn calls(&self) -> u64 {
        self.state().calls
    }

    /// Injects a fault at the given call, counting from 1.
    pub fn fail_at(&self, call: u64, fault: Fault) {
        self.state().fault = Some((call, fault));
    }

    /// Cancels the scheduled fault.
    pub fn clear_fault(&self) {
        self.state().fault = None;
    }

    /// Returns whether a [`Fault::PowerLoss`] has occurred. All operations then fail until
    /// [`SimDisk::crash`].
    pub fn is_dark(&self) -> bool {
        self.state().dark
    }

    /// Returns the total size of all files.
    pub fn used_bytes(&self) -> u64 {
        self.state().used()
    }

    /// Returns the number of bytes written but not synced.
    pub fn unsynced_bytes(&self) -> u64 {
        let state = self.state();
        let pending = state.inodes.values().flat_map(|inode| &inode.pending);
        pending.map(|(_, bytes)| bytes.len() as u64).sum()
    }

    /// Sets the maximum total size of all files.
    pub fn set_capacity(&self, bytes: u64) {
        self.state().capacity = bytes;
    }

    /// Inverts the bits of `mask` in one byte, durably.
    ///
    /// # Panics
    /// If the byte does not exist.
    pub fn flip(&self, path: &Path, offset: u64, mask: u8) {
        let mut state = self.state();
        let inode = state.names[path];
        let inode = state.inodes.get_mut(&inode).expect("a name points to an inode");
        inode.cached[offset as usize] ^= mask;
        if let Some(byte) = inode.durable.get_mut(offset as usize) {
            *byte ^= mask;
        }
    }

    /// Returns the contents of a file as a reader currently sees them.
    pub fn bytes(&self, path: &Path) -> Option<Vec<u8>> {
        let state = self.state();
        Some(state.inodes[state.names.get(path)?].cached.clone())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> Result<Arc<dyn DiskFile>> {
        let mut state = self.state();
        let present = state.names.get(path).copied();
        let inode = match (present, mode) {
            (Some(_), OpenMode::CreateNew) => {
                let exists = io::Error::from(io::ErrorKind::AlreadyExists);
                return Err(Error::io("open", path, exists));
            }
            (Some(inode), _) => inode,
            (None, OpenMode::Read | OpenMode::Write | OpenMode::WriteDirect) => {
                return Err(Error::NotFound { what: path.display().to_string() });
            }
            (None, _) => {
                if !path.parent().is_some_and(|dir| state.dirs.contains(dir)) {
                    return Err(Error::NotFound { what: path.display().to_string() });
                }
                let half = state.inject_fault("open", path)?;
                let inode = state.next_inode;
                state.next_inode += 1;
                state.inodes.insert(inode, Inode::default());
                state.names.insert(path.to_owned(), inode);
                state.name_changes.push(NameChange::Link(path.to_owned(), inode));
                if half {
                    return Err(eio("open", path));
                }
                inode
            }
        };
        Ok(Arc::new(SimFile::new(self.state.clone(), inode, state.boot, path)))
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        let mut state = self.state();
        let Some(inode) = state.names.get(from).copied() else {
            return Err(Error::NotFound { what: from.display().to_string() });
        };
        let half = state.inject_fault("rename", from)?;
        let change = NameChange::Rename(from.to_owned(), to.to_owned(), inode);
        change.clone().apply(&mut state.names);
        state.name_changes.push(change);
        if half { Err(eio("rename", from)) } else { Ok(()) }
    }

    fn remove(&self, path: &Path) -> Result<()> {
        let mut state = self.state();
        if !state.names.contains_key(path) {
            return Ok(());
        }
        let half = state.inject_fault("remove", path)?;
        let change = NameChange::Unlink(path.to_owned());
        change.clone().apply(&mut state.names);
        state.name_changes.push(change);
        if half { Err(eio("remove", path)) } else { Ok(()) }
    }

    fn list(&self, dir: &Path) -> Result<Vec<OsString>> {
        let state = self.state();
        if !state.dirs.contains(dir) {
            return Err(Error::NotFound { what: dir.display().to_string() });
        }
        let files = state.names.keys().filter(|path| path.parent() == Some(dir));
        let dirs = state.dirs.iter().filter(|path| path.parent() == Some(dir));
        let names: BTreeSet<OsString> =
            files.chain(dirs).filter_map(|path| path.file_name().map(ToOwned::to_owned)).collect();
        Ok(names.into_iter().collect())
    }

    fn create_dir_all(&self, dir: &Path) -> Result<()> {
        // Directories are durable immediately: losing their files already covers anything that would be lost
        // with them.
        self.state().dirs.extend(dir.ancestors().map(Path::to_owned));
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> Result<()> {
        let mut state = self.state();
        if state.inject_fault("fsync directory", dir)? {
            return Err(eio("fsync directory", dir));
        }
        let (now, later): (Vec<_>, Vec<_>) =
            std::mem::take(&mut state.name_changes).into_iter().partition(|change| change.touches(dir));
        state.name_changes = later;
        for change in now {
            change.apply(&mut state.durable_names);
        }
        Ok(())
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>> {
        let mut state = self.state();
        if !state.locks.insert(path.to_owned()) {
            return Err(Error::Locked { path: path.to_owned() });
        }
        Ok(Box::new(SimLock::new(self.state.clone(), state.boot, path)))
    }

    fn free_bytes(&self, _dir: &Path) -> Result<u64> {
        let state = self.state();
        Ok(state.capacity.saturating_sub(state.used()))
    }

    fn total_bytes(&self, _dir: &Path) -> Result<u64> {
        Ok(self.state().capacity)
    }
}
