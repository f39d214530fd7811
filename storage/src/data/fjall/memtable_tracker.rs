//! The memtables of the node, as last measured by the write-buffer thread.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use super::workarounds::rotation::MemtableSizes;
use crate::data::Keyspace;

/// Interval between attempts to release flushed memtables while a view holds them.
const RELEASE_PAUSE: Duration = Duration::from_secs(5);
/// Delay between a flush and the first attempt to release its memtables.
const RELEASE_DELAY: Duration = Duration::from_millis(20);

/// All memtables of the node.
#[derive(Debug, Default)]
pub(super) struct MemtableTracker {
    memtables: HashMap<(usize, Keyspace), TrackedMemtable>,
    /// For each generation, the bytes written to its buffer, and since when they are unchanged.
    buffers: HashMap<usize, (u64, Instant)>,
    /// For each generation, the time of the next release attempt and the bytes held at the last one.
    releases: HashMap<usize, (Instant, u64)>,
}

/// The memtables of one keyspace.
#[derive(Debug)]
pub(super) struct TrackedMemtable {
    active: u64,
    at: Instant,
    /// Start of the period without writes.
    pub(super) since: Instant,
    /// Sizes of the memtables handed to a worker, oldest first.
    pub(super) sealed: VecDeque<u64>,
}

impl TrackedMemtable {
    pub(super) fn sealed_bytes(&self) -> u64 {
        self.sealed.iter().sum()
    }
}

impl MemtableTracker {
    /// Records a measurement.
    pub(super) fn see(
        &mut self,
        generation: usize,
        keyspace: Keyspace,
        sizes: MemtableSizes,
        now: Instant,
    ) -> &mut TrackedMemtable {
        let fresh = || TrackedMemtable { active: sizes.active, at: now, since: now, sealed: VecDeque::new() };
        let seen = self.memtables.entry((generation, keyspace)).or_insert_with(fresh);
        if seen.active != sizes.active {
            (seen.active, seen.since) = (sizes.active, now);
        }
        seen.at = now;
        while seen.sealed.len() > sizes.sealed {
            seen.sealed.pop_front();
        }
        seen
    }

    /// Records the bytes written to a buffer, and returns the time since its last write.
    pub(super) fn see_buffer(&mut self, generation: usize, written_bytes: u64, now: Instant) -> Duration {
        let seen = self.buffers.entry(generation).or_insert((written_bytes, now));
        if seen.0 != written_bytes {
            *seen = (written_bytes, now);
        }
        now.duration_since(seen.1)
    }

    /// Returns whether a generation that holds `kept` flushed bytes in memory should release them now. Never
    /// true below `least` bytes.
    pub(super) fn may_release(&mut self, generation: usize, kept: u64, least: u64, now: Instant) -> bool {
        if kept < least {
            self.releases.remove(&generation);
            return false;
        }
        let &mut (due, before) = self.releases.entry(generation).or_insert((now + RELEASE_DELAY, kept));
        let grown = kept > before + least;
        if now < due && !grown {
            return false;
        }
        self.releases.insert(generation, (now + RELEASE_PAUSE, kept));
        true
    }

    /// Schedules an early retry after a generation was too busy to release its memtables.
    pub(super) fn release_soon(&mut self, generation: usize, kept: u64, now: Instant) {
        self.releases.insert(generation, (now + RELEASE_DELAY, kept));
    }

    /// Removes the memtables that were not measured at `now`.
    pub(super) fn forget_unseen(&mut self, now: Instant) {
        self.memtables.retain(|_, seen| seen.at == now);
        let memtables = &self.memtables;
        self.buffers.retain(|&generation, _| memtables.contains_key(&(generation, Keyspace::Data)));
        self.releases.retain(|&generation, _| memtables.contains_key(&(generation, Keyspace::Data)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_is_retried_soon_if_out_of_time_and_late_if_blocked_by_a_view() {
        let (mut tracker, start) = (MemtableTracker::default(), Instant::now());
        assert!(!tracker.may_release(1, 100, 10, start), "it was just flushed");
        let asked = start + RELEASE_DELAY;
        assert!(tracker.may_release(1, 100, 10, asked));
        assert!(!tracker.may_release(1, 100, 10, asked + RELEASE_DELAY), "a view still holds it");
        tracker.release_soon(1, 100, asked);
        assert!(tracker.may_release(1, 100, 10, asked + RELEASE_DELAY));
        assert!(!tracker.may_release(1, 100, 10, asked + 2 * RELEASE_DELAY));
        assert!(tracker.may_release(1, 111, 10, asked + 2 * RELEASE_DELAY), "it grew");
        assert!(!tracker.may_release(1, 9, 10, asked + 10 * RELEASE_PAUSE), "there is little to release");
    }
}
