//! The write buffers of a node. One thread decides which store is flushed next, within a single budget, and stalls
//! writers when the disk cannot keep up.

mod seen;

use std::cell::LazyCell;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use self::seen::{PRESSED_PERIOD, Seen};
use super::generation::Generation;
use super::inbox::{Calls, Inbox};
use super::shared_space::{SharedSpace, Stores};
use super::write_behind::IDLE_REPLAY_BYTES;
use crate::data::Keyspace;
use crate::unpoisoned::Unpoisoned;

/// Smaller buffers are not flushed to meet the budget, as that would create too many tables, unless there
/// are so many buffers that the budget cannot be met otherwise.
const SMALL_BYTES: u64 = 256 << 10;
/// Time without a write after which a buffer is idle.
const IDLE: Duration = Duration::from_secs(30);
/// Bytes written to a buffer at which it is flushed, to keep the replay of its journal short.
const REPLAY_BYTES: u64 = 32 << 20;
/// The same for all buffers together, which a node replays before it is ready.
const NODE_REPLAY_BYTES: u64 = 128 << 20;
/// The [`fullness`] at which a buffer no longer waits for the flush of another.
const OVERDUE: f64 = 1.5;

/// Number of unmerged runs of tables at which a buffer waits for the merges, and so eventually stalls its writer.
const BACKLOG_RUNS: usize = 24;
/// Bytes written after which the thread measures again.
const STEP_BYTES: u64 = 1 << 20;
/// Interval at which a stalled writer checks its buffer.
const STALL_PAUSE: Duration = Duration::from_millis(5);
/// Maximum time for which one write is stalled.
const STALL_DEADLINE: Duration = Duration::from_secs(10);

/// State shared by the thread and the stores.
#[derive(Debug)]
pub(super) struct WriteBuffers {
    /// Budget for all buffers. Flushing starts at five eighths of it and writers stall at three quarters; the rest
    /// is for flushed buffers that a view still holds.
    most: u64,
    generations: Mutex<Vec<Weak<Generation>>>,
    inbox: Arc<Inbox>,
    space: Arc<SharedSpace>,
    /// Memory used by all buffers: the last measurement plus the bytes written since.
    pending: AtomicU64,
    unseen: AtomicU64,
    polled: Condvar,
}

impl WriteBuffers {
    /// Creates write buffers with a budget of `most` bytes.
    pub(super) fn new(most: u64, space: Arc<SharedSpace>) -> Arc<Self> {
        Arc::new(WriteBuffers {
            most,
            generations: Mutex::default(),
            inbox: Arc::default(),
            space,
            pending: AtomicU64::new(0),
            unseen: AtomicU64::new(0),
            polled: Condvar::new(),
        })
    }

    pub(super) fn register(&self, generation: &Arc<Generation>) {
        self.generations().push(Arc::downgrade(generation));
    }

    /// Removes a generation, and returns the number of the others. On return, the thread holds no reference to it.
    pub(super) fn deregister(&self, generation: &Arc<Generation>) -> usize {
        let mut generations = self.generations();
        generations.retain(|known| !std::ptr::eq(known.as_ptr(), Arc::as_ptr(generation)));
        generations.len()
    }

    /// Returns the inbox of the write-buffer thread.
    pub(super) fn inbox(&self) -> &Arc<Inbox> {
        &self.inbox
    }

    pub(super) fn stop(&self) {
        self.inbox.stop();
    }

    /// Counts a write to a generation, and stalls the writer while too much data is waiting to be flushed.
    pub(super) fn written(&self, generation: &Generation, bytes: u64) {
        let pending = self.pending.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if self.unseen.fetch_add(bytes, Ordering::Relaxed) + bytes >= STEP_BYTES {
            self.unseen.store(0, Ordering::Relaxed);
            self.inbox.poll();
        }
        if pending > self.stall_bytes() {
            self.stall();
        }
        // A buffer that cannot be flushed in time must not use up the budget of the others.
        let deadline = LazyCell::new(|| Instant::now() + STALL_DEADLINE);
        while generation.state().active.bytes > self.flush_bytes() / 2 && Instant::now() < *deadline {
            self.inbox.poll();
            std::thread::park_timeout(STALL_PAUSE);
        }
    }

    /// Returns how many bytes a flush of all buffers would write.
    pub(super) fn pending_bytes(&self) -> u64 {
        self.pending.load(Ordering::Relaxed)
    }

    fn stall_bytes(&self) -> u64 {
        self.most / 4 * 3
    }

    fn flush_bytes(&self) -> u64 {
        self.most / 8 * 5
    }

    fn stall(&self) {
        let deadline = Instant::now() + STALL_DEADLINE;
        let mut inbox = self.inbox.lock();
        while self.pending.load(Ordering::Relaxed) > self.stall_bytes() && !inbox.stop {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return;
            }
            inbox.poll = true;
            self.inbox.wake();
            inbox = self.polled.wait_timeout(inbox, left).unpoisoned().0;
        }
    }

    fn generations(&self) -> MutexGuard<'_, Vec<Weak<Generation>>> {
        self.generations.lock().unpoisoned()
    }

    /// Runs the thread's loop until [`WriteBuffers::stop`] is called.
    pub(super) fn run(&self) {
        let mut seen = HashMap::<usize, Seen>::new();
        loop {
            let pressed = self.pending.load(Ordering::Relaxed) > self.flush_bytes();
            let pause = match seen.values().any(Seen::is_pressed) {
                _ if pressed => Duration::from_millis(2),
                true => PRESSED_PERIOD,
                false => Duration::from_secs(1),
            };
            let Calls { stop, removals, .. } = self.inbox.take(pause);
            removals.iter().for_each(|retired| retired.remove_unused());
            if stop {
                self.polled.notify_all();
                return;
            }
            seen = self.poll(&seen);
            self.polled.notify_all();
        }
    }

    /// Measures all buffers and requests the flushes that are due. Generations are identified by their addresses.
    fn poll(&self, before: &HashMap<usize, Seen>) -> HashMap<usize, Seen> {
        let mut known = self.generations();
        known.retain(|generation| generation.strong_count() > 0);
        let generations: Vec<_> = known.iter().filter_map(Weak::upgrade).collect();
        let (budget, now, lacks_space) = (self.flush_bytes(), Instant::now(), self.space.was_wanted());
        let (mut pending, mut flushing) = (0, 0);
        let mut stores = Stores::default();
        let space = generations.first().map(|it| self.space.measure(it.db().path())).unwrap_or_default();
        // The bytes of the buffers whose flush was requested.
        let mut leaving = 0;
        let mut candidates = Vec::new();
        let mut after = HashMap::with_capacity(generations.len());
        for generation in &generations {
            let (db, state) = (generation.db(), generation.state());
            let recovered = db.trees().memtable_bytes();
            let (bytes, written) = (state.bytes() + recovered, state.active.written_bytes + recovered);
            let is_flushing = state.sealed.is_some();
            drop(state);
            let id = Arc::as_ptr(generation) as usize;
            let mut seen = Seen::next(before.get(&id), written, now);
            seen.release(generation, now, lacks_space);
            seen.maintain(generation, space, now, &mut stores);
            after.insert(id, seen);
            pending += bytes;
            let is_idle = now - seen.last_write >= IDLE;
            if is_flushing {
                flushing += Keyspace::ALL.len() as u64;
                leaving += bytes;
            } else if bytes > 0 && db.trees().unmerged_runs() >= BACKLOG_RUNS {
                generation.maintain_soon();
            } else if (is_idle && written >= IDLE_REPLAY_BYTES) || fullness(bytes, written, budget) >= OVERDUE
            {
                generation.flush_soon();
                leaving += bytes;
            } else if bytes > 0 {
                candidates.push((bytes, written, generation));
            }
        }
        let fullnesses = candidates.iter().map(|&(bytes, written, _)| fullness(bytes, written, budget));
        if let Some(next) = next_flush(fullnesses, leaving > 0) {
            let (bytes, _, generation) = candidates.swap_remove(next);
            generation.flush_soon();
            leaving += bytes;
        }
        self.pending.store(pending, Ordering::Relaxed);
        self.space.set_stores(Stores { unflushed: pending, ..stores });
        self.space.set_queued_flushes(flushing);
        let small = SMALL_BYTES.min(budget / 2 / (candidates.len() as u64 + 1));
        candidates.sort_unstable_by_key(|&(_, written, _)| written);
        let kept = within_replay(candidates.iter().map(|&(_, written, _)| written));
        for (bytes, _, generation) in candidates.drain(kept..) {
            generation.flush_soon();
            leaving += bytes;
        }
        candidates.sort_unstable_by_key(|&(bytes, ..)| std::cmp::Reverse(bytes));
        for (bytes, _, generation) in candidates {
            if pending - leaving <= budget || bytes < small {
                break;
            }
            generation.flush_soon();
            leaving += bytes;
        }
        // Drop the references while `known` is still locked: see `deregister`.
        drop(generations);
        drop(known);
        after
    }
}

/// Returns the size of a buffer as a share of that at which its flush is due.
fn fullness(bytes: u64, written: u64, budget: u64) -> f64 {
    f64::max(written as f64 / REPLAY_BYTES as f64, bytes as f64 / (budget / 4).max(1) as f64)
}

/// Chooses the fullest buffer that is due, unless another is being flushed. The partitions of a collection fill at the
/// same rate, and flushing them together would delay every write of the node.
fn next_flush(fullnesses: impl Iterator<Item = f64>, is_flushing: bool) -> Option<usize> {
    let due = fullnesses.enumerate().filter(|(_, fullness)| *fullness >= 1.0 && !is_flushing);
    due.max_by(|(_, one), (_, other)| one.total_cmp(other)).map(|(index, _)| index)
}

/// Returns how many of the first journals fit into [`NODE_REPLAY_BYTES`].
fn within_replay(journals: impl Iterator<Item = u64>) -> usize {
    journals.scan(NODE_REPLAY_BYTES, |left, bytes| left.checked_sub(bytes).map(|rest| *left = rest)).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_that_are_due_together_are_flushed_in_turn() {
        let next = |fullnesses: [f64; 3], is_flushing| next_flush(fullnesses.into_iter(), is_flushing);
        assert_eq!(next([1.0, 1.2, 1.1], false), Some(1));
        assert_eq!(next([1.0, 1.2, 1.1], true), None);
        assert_eq!(next([0.9, 0.5, 0.0], false), None);
    }

    #[test]
    fn the_replay_of_a_node_does_not_grow_with_its_replicas() {
        let kept = |replicas| within_replay(std::iter::repeat_n(REPLAY_BYTES / 2, replicas));
        assert_eq!([0, 3, 8, 9, 500].map(kept), [0, 3, 8, 8, 8]);
    }
}
