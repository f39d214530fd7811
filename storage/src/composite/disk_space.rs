//! The room on the disk of a node, and how much of it has to stay free.
//!
//! Acknowledged data will be written again: memtables become tables, and tables are merged into new ones before the old
//! ones are removed. That much is kept free, with a margin for small files, and clients are refused before it is used. The
//! ballast is a file without content that takes some more room. It is removed when other programs have filled the disk, so
//! that the node can start and take deletes.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use super::directory::{CHECKPOINTS, SHARDS};
use crate::disk::Disk;
use crate::log::{AppendOnlyLogStorage, LogSpace};
use crate::snapshot::checkpoints;
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

const BALLAST: &str = "ballast";
/// Kept free for small files: versions of trees, journals of deletes, checkpoints.
const MARGIN: u64 = 16 << 20;
/// With less free space than this any write may fail. More than snapshots leave free: the ballast is theirs, too.
const MIN_FREE: u64 = 8 << 20;
/// How much more must be free before writes are taken again, so that the state does not change back and forth.
const HYSTERESIS: u64 = 8 << 20;
/// What values that other nodes have taken may use of the margin: disks of one size do not fill at the same moment.
const REPLICATED_EXTRA: u64 = 4 << 20;
/// How often a byte of a value is on the disk at most, until tables are merged: in the log, and for the object and its
/// history each in a journal and in a table.
const WRITE_COPIES: u64 = 5;

/// What the room on a disk allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, PartialOrd, Ord)]
pub enum DiskSpaceState {
    /// All writes.
    #[default]
    Ample,
    /// Deletes, and writes that were taken already.
    Short,
    /// Any write may fail: other programs used what was kept free.
    Full,
}

/// The room on the disk of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// What it allows.
    pub state: DiskSpaceState,
    /// What can be written.
    pub free_bytes: u64,
    /// What of it is needed for what was taken already.
    pub kept_bytes: u64,
    /// The size of the disk.
    pub total_bytes: u64,
}

impl Default for DiskSpace {
    /// That of a disk that does not say.
    fn default() -> Self {
        DiskSpace { state: DiskSpaceState::Ample, free_bytes: u64::MAX, kept_bytes: 0, total_bytes: u64::MAX }
    }
}

impl DiskSpace {
    /// How many bytes of values may be taken until the next look.
    pub fn value_bytes(&self) -> u64 {
        match self.state {
            DiskSpaceState::Ample => self.free_bytes.saturating_sub(self.kept_bytes) / WRITE_COPIES,
            DiskSpaceState::Short | DiskSpaceState::Full => 0,
        }
    }

    /// The same for values that other nodes have taken.
    pub(super) fn replicated_bytes(&self) -> u64 {
        let allowed = match self.state {
            DiskSpaceState::Ample => REPLICATED_EXTRA,
            DiskSpaceState::Short => REPLICATED_EXTRA + HYSTERESIS,
            DiskSpaceState::Full => return 0,
        };
        self.free_bytes.saturating_sub(self.kept_bytes.saturating_sub(allowed)) / WRITE_COPIES
    }

    /// The size of a snapshot that fits when it is written so many times.
    pub(super) fn snapshot_bytes(&self, copies: u64) -> u64 {
        self.free_bytes.saturating_sub(MARGIN).checked_div(copies).unwrap_or(u64::MAX)
    }
}

impl fmt::Display for DiskSpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = |bytes: u64| bytes >> 20;
        let (free, total, kept) = (mib(self.free_bytes), mib(self.total_bytes), mib(self.kept_bytes));
        write!(f, "{free} MiB of {total} MiB are free, {kept} MiB are kept for what is stored already")
    }
}

/// Watches the disk that a data directory is on.
#[derive(Debug)]
pub(super) struct DiskSpaceWatch {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    last: Mutex<DiskSpace>,
    /// Held while somebody looks: the ballast is made once.
    looking: Mutex<()>,
}

impl DiskSpaceWatch {
    /// When the disk is so full that the node could not start, removes the ballast, then superseded checkpoints.
    pub(super) fn open(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self> {
        let watch =
            DiskSpaceWatch { disk, dir: dir.to_owned(), last: Mutex::default(), looking: Mutex::default() };
        let is_full = || watch.disk.free_bytes(dir).is_ok_and(|free| free < MARGIN);
        if is_full() {
            watch.drop_ballast()?;
        }
        if is_full() {
            let shards = dir.join(SHARDS);
            for shard in watch.disk.list(&shards)? {
                checkpoints::remove_superseded(&shards.join(shard).join(CHECKPOINTS))?;
            }
        }
        Ok(watch)
    }

    pub(super) fn last(&self) -> DiskSpace {
        *self.last.lock().unpoisoned()
    }

    /// Looks at the disk. `stored` bytes are to be written again for what it holds; `taken` are bytes of values that
    /// were taken and are on their way to it.
    pub(super) fn look(&self, log: &dyn AppendOnlyLogStorage, stored: u64, taken: u64) -> Result<DiskSpace> {
        let _alone = self.looking.lock().unpoisoned();
        log.keep_free(stored + MARGIN);
        let mut kept_bytes = stored + MARGIN + WRITE_COPIES * taken;
        let total_bytes = self.disk.total_bytes(&self.dir)?;
        let mut free_bytes = self.disk.free_bytes(&self.dir)?;
        if free_bytes < MIN_FREE && self.drop_ballast()? {
            free_bytes = self.disk.free_bytes(&self.dir)?;
        }
        let before = self.last().state;
        if before != DiskSpaceState::Ample {
            kept_bytes += HYSTERESIS;
        }
        let state = match log.space() {
            _ if free_bytes < MIN_FREE => DiskSpaceState::Full,
            LogSpace::Exhausted => DiskSpaceState::Full,
            LogSpace::Ample if free_bytes >= kept_bytes => DiskSpaceState::Ample,
            LogSpace::Ample | LogSpace::Reserve => DiskSpaceState::Short,
        };
        let room = DiskSpace { state, free_bytes, kept_bytes, total_bytes };
        *self.last.lock().unpoisoned() = room;
        self.make_ballast(&room)?;
        Ok(room)
    }

    /// Says whether there was one.
    fn drop_ballast(&self) -> Result<bool> {
        let there = self.disk.list(&self.dir)?.iter().any(|name| name == BALLAST);
        if there {
            tracing::warn!(path = %self.dir.join(BALLAST).display(), "the disk is full: its ballast is removed");
            self.disk.remove(&self.dir.join(BALLAST))?;
        }
        Ok(there)
    }

    /// Makes the ballast where there is none, once there is ample room for it.
    fn make_ballast(&self, room: &DiskSpace) -> Result<()> {
        let bytes = ballast_bytes(room.total_bytes);
        let fits = room.free_bytes >= room.kept_bytes.saturating_add(HYSTERESIS + 2 * bytes);
        if room.total_bytes == u64::MAX || room.state != DiskSpaceState::Ample || !fits {
            return Ok(());
        }
        if self.disk.list(&self.dir)?.iter().any(|name| name == BALLAST) {
            return Ok(());
        }
        match self.disk.allocate(&self.dir.join(BALLAST), bytes) {
            // Another program took the room.
            Err(Error::Full { .. }) => Ok(()),
            made => made,
        }
    }
}

/// A thirty-second of the disk: enough for a start and many deletes, and no more than a small disk can spare.
fn ballast_bytes(total: u64) -> u64 {
    (total / 32).clamp(8 << 20, 64 << 20)
}
