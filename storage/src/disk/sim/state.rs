//! The state of the simulated disk, and fault injection.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;

use super::inode::Inode;
use super::names::NameChange;
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// A fault to inject at a chosen call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The call fails with EIO; later calls succeed.
    Io,
    /// The call fails with ENOSPC; later calls succeed.
    Full,
    /// From that call on no file can grow, until [`SimDisk::set_capacity`](super::SimDisk::set_capacity).
    FullFromNow,
    /// The power fails: the call may take partial effect, and it and all later calls fail.
    PowerLoss,
}

/// The state of a disk, shared by all its open files and locks.
#[derive(Debug, Clone)]
pub(super) struct Shared(Arc<Mutex<State>>);

impl Shared {
    pub(super) fn new(state: State) -> Self {
        Shared(Arc::new(Mutex::new(state)))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unpoisoned()
    }
}

#[derive(Debug, Clone)]
pub(super) struct State {
    pub(super) rng: Xoshiro256PlusPlus,
    pub(super) inodes: BTreeMap<u64, Inode>,
    pub(super) next_inode: u64,
    pub(super) dirs: BTreeSet<PathBuf>,
    pub(super) names: BTreeMap<PathBuf, u64>,
    pub(super) durable_names: BTreeMap<PathBuf, u64>,
    pub(super) name_changes: Vec<NameChange>,
    pub(super) locks: BTreeSet<PathBuf>,
    /// Incremented at each crash, which invalidates earlier handles.
    pub(super) boot: u64,
    pub(super) calls: u64,
    pub(super) fault: Option<(u64, Fault)>,
    pub(super) dark: bool,
    pub(super) capacity: u64,
}

impl State {
    /// Counts a call and injects the fault if it is due. `Ok(true)` means: take partial effect, then fail.
    pub(super) fn inject_fault(&mut self, operation: &'static str, path: &Path) -> Result<bool> {
        if self.dark {
            return Err(eio(operation, path));
        }
        self.calls += 1;
        match self.fault {
            Some((at, fault)) if at == self.calls => match fault {
                Fault::Io => Err(eio(operation, path)),
                Fault::Full => Err(Error::Full { path: path.to_owned() }),
                Fault::FullFromNow => {
                    self.capacity = self.used();
                    Ok(false)
                }
                Fault::PowerLoss => {
                    self.dark = true;
                    Ok(true)
                }
            },
            _ => Ok(false),
        }
    }

    pub(super) fn used(&self) -> u64 {
        self.names.values().map(|inode| self.inodes[inode].cached.len() as u64).sum()
    }

    pub(super) fn check_space(&self, path: &Path, grow: usize) -> Result<()> {
        if grow > 0 && self.used() + grow as u64 > self.capacity {
            return Err(Error::Full { path: path.to_owned() });
        }
        Ok(())
    }

    pub(super) fn crash(&mut self) {
        self.boot += 1;
        self.dark = false;
        self.fault = None;
        self.locks.clear();
        for change in std::mem::take(&mut self.name_changes) {
            if self.rng.random() {
                change.apply(&mut self.durable_names);
            }
        }
        self.names = self.durable_names.clone();
        let alive: BTreeSet<u64> = self.names.values().copied().collect();
        self.inodes.retain(|id, _| alive.contains(id));
        for inode in self.inodes.values_mut() {
            inode.crash(&mut self.rng);
        }
    }
}

pub(super) fn eio(operation: &'static str, path: &Path) -> Error {
    // 5 is EIO.
    Error::io(operation, path, io::Error::from_raw_os_error(5))
}
