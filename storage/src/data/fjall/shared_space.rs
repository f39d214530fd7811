//! The free disk space shared by the databases of a node.
//!
//! Once one of its files fails to grow, fjall rejects all writes until it is reopened. Writes therefore wait
//! here until they fit. A step of the maintenance never waits: it [claims](SharedSpace::claim) space for its output,
//! or is postponed.
//!
//! Nothing waits until [`SharedSpace::hold_back`] is called: a standalone store returns the disk's error
//! instead.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use super::policy::NodeSpace;
use crate::disk::{Disk, Margin, RealDisk, Space};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// What the flush of one memtable creates: a table, a version of its tree, and a temporary file.
const FLUSH_INODES: u64 = 3;
/// The most steps whose inputs are tracked until their removal. Each takes a file descriptor.
const TRACKED_STEPS: usize = 32;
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
    /// Set when a step has found no space.
    postponed: AtomicBool,
    /// What refused writes need, beyond the reserved bytes.
    missing: AtomicU64,
    stores: Mutex<Stores>,
    steps: Mutex<Steps>,
    /// Set on shutdown: nothing waits any longer.
    stopped: Mutex<bool>,
    changed: Condvar,
}

/// The totals of all stores, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Stores {
    pub(super) stored: u64,
    pub(super) dead: u64,
    /// The part of `dead` in the stores that have further steps.
    pub(super) reclaimable: u64,
    pub(super) unflushed: u64,
    /// What the largest step needs.
    pub(super) reserve: u64,
}

/// The state of the maintenance of a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reclaiming {
    /// An estimate of the overwritten and deleted data.
    pub dead_bytes: u64,
    /// The part of it that is being removed.
    pub pending_bytes: u64,
    /// Whether a step has lacked space since the last call. Replacing a checkpoint frees the inputs of earlier steps.
    pub is_postponed: bool,
}

/// The output of the steps whose inputs still exist.
#[derive(Debug, Default)]
struct Steps {
    running_bytes: u64,
    /// An input of each complete step, which a view or a checkpoint may keep.
    complete: Vec<(File, u64)>,
}

impl Steps {
    fn bytes(&mut self) -> u64 {
        self.complete.retain(|(input, _)| input.metadata().is_ok_and(|file| file.nlink() > 0));
        self.running_bytes + self.complete.iter().map(|(_, bytes)| bytes).sum::<u64>()
    }
}

/// The space for the output of a step.
pub(crate) struct Claim<'a> {
    space: &'a SharedSpace,
    bytes: u64,
}

impl Claim<'_> {
    /// Extends the claim until an input of the step is removed.
    pub(super) fn keep_until_removed(self, input: Option<&Path>) {
        if let Some(input) = input.filter(|_| self.space.is_watched()).and_then(|path| File::open(path).ok())
        {
            let complete = &mut self.space.steps.lock().unpoisoned().complete;
            let joined = if complete.len() < TRACKED_STEPS { 0 } else { complete.remove(0).1 };
            complete.push((input, self.bytes + joined));
        }
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.space.steps.lock().unpoisoned().running_bytes -= self.bytes;
    }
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

    /// Sets what refused writes need.
    pub(super) fn set_missing(&self, bytes: u64) {
        self.missing.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn set_stores(&self, stores: Stores) {
        *self.stores.lock().unpoisoned() = stores;
    }

    /// Returns whether a node watches the free space.
    pub(super) fn is_watched(&self) -> bool {
        self.holds_back.load(Ordering::Relaxed)
    }

    /// Returns whether the node is stopping.
    pub(super) fn is_stopped(&self) -> bool {
        *self.stopped.lock().unpoisoned()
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
        *self.stopped.lock().unpoisoned() = true;
        self.changed.notify_all();
    }

    /// Returns whether a write has waited for disk space since the last call.
    pub(super) fn was_wanted(&self) -> bool {
        self.wanted.swap(false, Ordering::Relaxed)
    }

    fn free_bytes(&self, path: &Path) -> u64 {
        free(path).bytes.saturating_sub(self.withheld_bytes.load(Ordering::Relaxed))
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

    /// Returns whether a step may go on writing.
    pub(super) fn fits_step(&self, path: &Path) -> bool {
        self.fits(path, Margin::Merge.space())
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
        let mut stopped = self.stopped.lock().unpoisoned();
        while !*stopped {
            self.wanted.store(true, Ordering::Relaxed);
            stopped = self.changed.wait_timeout(stopped, PAUSE).unpoisoned().0;
            if self.fits(path, needed) {
                tracing::info!(path = %path.display(), "disk space is available again, the write continues");
                return true;
            }
        }
        false
    }

    pub(super) fn measure(&self, path: &Path) -> NodeSpace {
        let Stores { stored, dead, .. } = *self.stores.lock().unpoisoned();
        let needed = self.kept.load(Ordering::Relaxed).saturating_add(self.missing.load(Ordering::Relaxed));
        NodeSpace { spare: self.free_bytes(path).saturating_sub(needed), stored, dead }
    }

    /// Returns the part of the reserve that no step is using. Clients are thus not refused because of a step.
    pub(super) fn unused_reserve(&self) -> u64 {
        let reserve = self.stores.lock().unpoisoned().reserve;
        reserve.saturating_sub(self.steps.lock().unpoisoned().bytes())
    }

    /// Returns how much a new step may write.
    pub(super) fn step_budget(&self, path: &Path) -> u64 {
        self.budget_beside(&mut self.steps.lock().unpoisoned(), path)
    }

    /// Together, the steps get the reserve and a third of what clients could still fill. They leave what deletes and
    /// checkpoints need.
    fn budget_beside(&self, steps: &mut Steps, path: &Path) -> u64 {
        let Stores { reserve, unflushed, .. } = *self.stores.lock().unpoisoned();
        let (claimed, free) = (steps.bytes(), self.free_bytes(path));
        let spare = free.saturating_sub(self.kept.load(Ordering::Relaxed));
        let allowed = reserve.saturating_add(spare / 2).saturating_sub(claimed);
        allowed.min(free.saturating_sub(Margin::Log.space().bytes + unflushed + steps.running_bytes))
    }

    /// Returns `None` if the output of a step does not fit now. An eighth more is granted, because the free space has
    /// changed since the step was chosen.
    pub(super) fn claim(&self, path: &Path, bytes: u64) -> Option<Claim<'_>> {
        let mut steps = self.steps.lock().unpoisoned();
        if bytes - bytes / 8 > self.budget_beside(&mut steps, path) {
            self.note_postponed();
            return None;
        }
        steps.running_bytes += bytes;
        Some(Claim { space: self, bytes })
    }

    pub(super) fn note_postponed(&self) {
        self.postponed.store(true, Ordering::Relaxed);
    }

    pub(super) fn reclaiming(&self) -> Reclaiming {
        let Stores { dead, reclaimable, .. } = *self.stores.lock().unpoisoned();
        Reclaiming {
            dead_bytes: dead,
            pending_bytes: reclaimable,
            is_postponed: self.postponed.swap(false, Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_holds_the_reserve_until_the_last_link_to_its_input_is_removed() {
        let (dir, space) = (tempfile::tempdir().unwrap(), SharedSpace::default());
        let [input, link] = ["input", "link"].map(|name| dir.path().join(name));
        std::fs::write(&input, "").and_then(|()| std::fs::hard_link(&input, &link)).unwrap();
        space.hold_back();
        space.keep(u64::MAX);
        space.set_stores(Stores { reserve: 100, ..Stores::default() });
        let first = space.claim(dir.path(), 70).unwrap();
        assert!(space.claim(dir.path(), 70).is_none() && space.reclaiming().is_postponed);
        first.keep_until_removed(Some(&input));
        std::fs::remove_file(input).unwrap();
        assert_eq!((space.step_budget(dir.path()), space.unused_reserve()), (30, 30));
        std::fs::remove_file(link).unwrap();
        assert!(space.claim(dir.path(), 70).is_some());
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
