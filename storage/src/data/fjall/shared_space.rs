//! The free disk space shared by the databases of a node.
//!
//! Once one of its files fails to grow, fjall rejects all writes until it is reopened. Writes therefore wait
//! here until they fit. Batches have priority, then memtables, then table merges, which can wait longest.
//! Merges also run one at a time while there is not enough space for all of them, so only the size of the
//! largest must be kept free.
//!
//! Nothing waits until [`SharedSpace::hold_back`] is called: a standalone store returns the disk's error
//! instead.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::Duration;

use crate::disk::{Disk, Margin, RealDisk, Space};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// What the flush of one memtable creates: a table, a version of its tree, and a temporary file.
const FLUSH_INODES: u64 = 3;
/// The most space that is reserved for a merge. A larger merge starts only if the disk has ample space.
const LARGEST_MERGE: u64 = 1 << 30;
/// Interval at which waiting writes poll the free space.
const PAUSE: Duration = Duration::from_millis(50);

/// Accounting of the disk space that the databases of a node share.
#[derive(Debug, Default)]
pub(super) struct SharedSpace {
    holds_back: AtomicBool,
    /// Bytes reserved for data that is already stored.
    kept: AtomicU64,
    /// The part of the reported free space that a quota withholds.
    withheld_bytes: AtomicU64,
    withheld_inodes: AtomicU64,
    /// Sealed memtables that are not flushed yet.
    queued_flushes: AtomicU64,
    /// Set when a write is waiting for disk space.
    wanted: AtomicBool,
    merges: Mutex<Merges>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Merges {
    count: usize,
    /// Maximum total output of the running merges.
    bytes: u64,
    /// Set on shutdown: nothing waits any longer.
    stopped: bool,
}

/// Returns the reported free space at `path`, or unlimited if the file system does not report it.
fn free(path: &Path) -> Space {
    RealDisk.free_space(path).unwrap_or(Space::UNLIMITED)
}

impl SharedSpace {
    /// Makes writes wait for free space from now on.
    pub(super) fn hold_back(&self) {
        self.holds_back.store(true, Ordering::Relaxed);
    }

    /// Sets how many bytes new data must leave free.
    pub(super) fn keep(&self, bytes: u64) {
        self.kept.store(bytes, Ordering::Relaxed);
    }

    /// Sets how much of the reported free space to ignore.
    pub(super) fn set_withheld(&self, withheld: Space) {
        self.withheld_bytes.store(withheld.bytes, Ordering::Relaxed);
        self.withheld_inodes.store(withheld.inodes, Ordering::Relaxed);
    }

    /// Sets the number of sealed memtables, whose flushes will need inodes.
    pub(super) fn set_queued_flushes(&self, count: u64) {
        self.queued_flushes.store(count, Ordering::Relaxed);
    }

    /// Returns the size up to which a merge may be extended.
    pub(super) fn max_merge_bytes(&self, path: &Path) -> u64 {
        let withheld = self.withheld_bytes.load(Ordering::Relaxed);
        LARGEST_MERGE.max(free(path).bytes.saturating_sub(withheld) / 2)
    }

    /// Returns whether the node is stopping.
    pub(super) fn is_stopped(&self) -> bool {
        self.merges().stopped
    }

    /// Returns whether there are enough inodes for a checkpoint of `tables` tables. A checkpoint needs hardly
    /// any bytes, and lets the log free some. On tmpfs each hard link counts as an inode.
    pub(super) fn fits_checkpoint(&self, path: &Path, tables: u64) -> bool {
        self.fits(path, Space::inodes(Margin::Snapshot.space().inodes + tables))
    }

    /// Returns whether an import that has written `written` bytes may continue. An import smaller than the
    /// data it replaces frees space when it completes, so it may use the reserved space until then.
    pub(super) fn fits_import(&self, path: &Path, written: u64, replaced: u64) -> bool {
        let kept = if written <= replaced { 0 } else { self.kept.load(Ordering::Relaxed) };
        let margin = Margin::Snapshot.space();
        self.fits(path, Space { bytes: kept.max(margin.bytes), ..margin })
    }

    /// Fails all current and future waits, because the node is stopping.
    pub(super) fn stop(&self) {
        self.merges().stopped = true;
        self.changed.notify_all();
    }

    /// Returns whether a write has waited for disk space since the last call.
    pub(super) fn was_wanted(&self) -> bool {
        self.wanted.swap(false, Ordering::Relaxed)
    }

    fn merges(&self) -> MutexGuard<'_, Merges> {
        self.merges.lock().unpoisoned()
    }

    fn fits(&self, path: &Path, needed: Space) -> bool {
        let withheld = Space {
            bytes: self.withheld_bytes.load(Ordering::Relaxed),
            inodes: self.withheld_inodes.load(Ordering::Relaxed),
        };
        !self.holds_back.load(Ordering::Relaxed) || free(path).minus(withheld).covers(needed)
    }

    /// Returns whether `bytes` of a database's memtables can be flushed now.
    pub(super) fn fits_flush(&self, path: &Path, bytes: u64) -> bool {
        let inodes = FLUSH_INODES * self.queued_flushes.load(Ordering::Relaxed);
        self.fits(path, Margin::Flush.space().plus(Space { bytes, inodes }))
    }

    /// Returns whether `bytes` can be rewritten now.
    pub(super) fn fits_rewrite(&self, path: &Path, bytes: u64) -> bool {
        self.fits(path, Margin::Merge.space().plus(Space::bytes(bytes)))
    }

    /// Waits until a batch of `bytes` bytes can be written.
    ///
    /// # Errors
    /// [`Error::Closed`] if the node stops first.
    pub(super) fn await_batch(&self, path: &Path, bytes: u64) -> Result<()> {
        if self.wait_for_space(path, bytes, Margin::Batch) { Ok(()) } else { Err(Error::Closed) }
    }

    /// Waits for free space. Returns `false` if the node stops first.
    pub(super) fn wait_for_space(&self, path: &Path, bytes: u64, margin: Margin) -> bool {
        let needed = margin.space().plus(Space::bytes(bytes));
        if self.fits(path, needed) {
            return true;
        }
        tracing::warn!(path = %path.display(), bytes = needed.bytes, inodes = needed.inodes, "a write is waiting for disk space");
        let mut merges = self.merges();
        while !merges.stopped {
            self.wanted.store(true, Ordering::Relaxed);
            merges = self.changed.wait_timeout(merges, PAUSE).unpoisoned().0;
            if self.fits(path, needed) {
                tracing::info!(path = %path.display(), "disk space is available again, the write continues");
                return true;
            }
        }
        false
    }

    /// Waits until a merge of `bytes` bytes fits in addition to those in progress. Never waits if no other
    /// merge is running.
    pub(super) fn begin_merge(&self, path: &Path, bytes: u64) {
        let mut merges = self.merges();
        let needed = Margin::Merge.space().plus(Space::bytes(bytes));
        while merges.count > 0 && !merges.stopped && !self.fits(path, needed.plus(Space::bytes(merges.bytes)))
        {
            merges = self.changed.wait_timeout(merges, PAUSE).unpoisoned().0;
        }
        merges.count += 1;
        merges.bytes += bytes;
    }

    pub(super) fn end_merge(&self, bytes: u64) {
        let mut merges = self.merges();
        merges.count -= 1;
        merges.bytes -= bytes;
        drop(merges);
        self.changed.notify_all();
    }
}

/// Returns the maximum output of a merge of tables whose total size is `tables` bytes.
pub(super) fn merge_bytes(tables: u64) -> u64 {
    tables.min(LARGEST_MERGE)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn merges_run_sequentially_when_space_is_insufficient_for_both() {
        let (dir, space) = (tempfile::tempdir().unwrap(), Arc::new(SharedSpace::default()));
        space.hold_back();
        let most = free(dir.path()).bytes;
        space.begin_merge(dir.path(), most);
        std::thread::scope(|scope| {
            let second = scope.spawn(|| space.begin_merge(dir.path(), 1));
            let deadline = std::time::Instant::now() + 3 * PAUSE;
            while std::time::Instant::now() < deadline {
                assert!(!second.is_finished());
                std::thread::yield_now();
            }
            space.end_merge(most);
            second.join().unwrap();
        });
        let merges = space.merges();
        assert_eq!((merges.count, merges.bytes), (1, 1));
    }

    #[test]
    fn import_uses_the_reserve_only_if_it_frees_more_space() {
        let (dir, space) = (tempfile::tempdir().unwrap(), SharedSpace::default());
        space.hold_back();
        space.keep(free(dir.path()).bytes * 2);
        assert!(space.fits_import(dir.path(), 10, 10));
        assert!(!space.fits_import(dir.path(), 11, 10));
        space.keep(0);
        assert!(space.fits_import(dir.path(), 11, 10));
    }

    #[test]
    fn batch_without_disk_space_waits_until_the_node_stops() {
        let (dir, space) = (tempfile::tempdir().unwrap(), SharedSpace::default());
        let more = free(dir.path()).bytes * 2;
        space.await_batch(dir.path(), more).unwrap();
        space.hold_back();
        space.await_batch(dir.path(), 1).unwrap();
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| space.await_batch(dir.path(), more));
            space.stop();
            assert!(matches!(waiting.join().unwrap(), Err(Error::Closed)));
        });
    }
}
