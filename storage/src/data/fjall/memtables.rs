//! The write buffers of a node. One thread decides which memtable or buffer of which shard is flushed next,
//! within a single budget, and stalls writers when the disk cannot keep up.

use std::cell::LazyCell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use super::dirs::remove_dir;
use super::generation::Generation;
use super::inbox::{Calls, Inbox};
use super::memtable_tracker::{MemtableTracker, TrackedMemtable};
use super::shared_space::SharedSpace;
use super::workarounds::rotation::{MemtableSizes, SEALED_LIMIT};
use crate::data::Keyspace;
use crate::unpoisoned::Unpoisoned;

/// Size at which a memtable is flushed regardless of the budget, to keep journal replay short.
const LARGE_BYTES: u64 = 16 << 20;
/// Smaller memtables are not flushed to meet the budget, as that would create too many tables, unless there
/// are so many memtables that the budget cannot be met otherwise.
const SMALL_BYTES: u64 = 256 << 10;
/// Idle time after which a memtable is flushed, so that its journal can be removed.
const IDLE: Duration = Duration::from_secs(30);
/// In a small database, idle memtables below this size are not flushed: the journal is kept anyway, and a
/// table would cost more.
const TINY_BYTES: u64 = 16 << 10;
/// Number of journals at which all memtables of a database are flushed, so that the oldest journal can be
/// removed.
const MANY_JOURNALS: usize = 3;
/// Below this size, a shard's flushed memtables stay in memory until its next rotation, unless there are many
/// shards.
const KEPT_BYTES: u64 = 1 << 20;
/// Bytes written to a buffer at which it is flushed, to keep the replay of the log short.
const REPLAY_BYTES: u64 = 32 << 20;
/// The same for an idle buffer. A smaller one is cheaper to replay than to flush.
const IDLE_REPLAY_BYTES: u64 = 1 << 20;
/// Number of unmerged runs of tables at which a buffer waits for the merges, and so eventually stalls its writer.
const BACKLOG_RUNS: usize = 20;
/// Bytes written after which the thread measures again.
const STEP_BYTES: u64 = 1 << 20;
/// Interval at which a stalled writer checks its buffer.
const STALL_PAUSE: Duration = Duration::from_millis(5);
/// Maximum time for which one write is stalled.
const STALL_DEADLINE: Duration = Duration::from_secs(10);

/// State shared by the thread and the stores.
#[derive(Debug)]
pub(super) struct WriteBuffers {
    /// Budget for all memtables. Flushing starts at five eighths of it and writers stall at three quarters;
    /// the rest is for memtables that are flushed but not yet released.
    most: u64,
    generations: Mutex<Vec<Weak<Generation>>>,
    inbox: Arc<Inbox>,
    space: Arc<SharedSpace>,
    /// Memory used by all memtables: the last measurement plus the bytes written since.
    held: AtomicU64,
    /// The part of `held` that a flush frees. Memory retained by an open view does not stall writers.
    pending: AtomicU64,
    unseen: AtomicU64,
    /// Maximum output size of the largest table merge, as last measured.
    merge: AtomicU64,
    polled: Condvar,
}

impl WriteBuffers {
    /// Creates write buffers with a memtable budget of `most` bytes.
    pub(super) fn new(most: u64, space: Arc<SharedSpace>) -> Arc<Self> {
        Arc::new(WriteBuffers {
            most,
            generations: Mutex::default(),
            inbox: Arc::default(),
            space,
            held: AtomicU64::new(0),
            pending: AtomicU64::new(0),
            unseen: AtomicU64::new(0),
            merge: AtomicU64::new(0),
            polled: Condvar::new(),
        })
    }

    pub(super) fn register(&self, generation: &Arc<Generation>) {
        self.generations().push(Arc::downgrade(generation));
    }

    /// Removes a generation. On return, the thread holds no reference to it.
    pub(super) fn deregister(&self, generation: &Arc<Generation>) {
        self.generations().retain(|known| !std::ptr::eq(known.as_ptr(), Arc::as_ptr(generation)));
    }

    /// Returns the inbox of the write-buffer thread.
    pub(super) fn inbox(&self) -> &Arc<Inbox> {
        &self.inbox
    }

    pub(super) fn stop(&self) {
        self.inbox.stop();
    }

    /// Counts a write, and stalls the writer while too much data is waiting to be flushed.
    pub(super) fn written(&self, bytes: u64) {
        self.held.fetch_add(bytes, Ordering::Relaxed);
        let pending = self.pending.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if self.unseen.fetch_add(bytes, Ordering::Relaxed) + bytes >= STEP_BYTES {
            self.unseen.store(0, Ordering::Relaxed);
            self.inbox.poll();
        }
        if pending > self.stall_bytes() {
            self.stall();
        }
    }

    /// Stalls the writer of a buffer that cannot be flushed in time, before it uses up the budget of the others.
    pub(super) fn buffered(&self, generation: &Generation) {
        let deadline = LazyCell::new(|| Instant::now() + STALL_DEADLINE);
        while generation.state().active.bytes > self.flush_bytes() / 2 && Instant::now() < *deadline {
            self.inbox.poll();
            std::thread::park_timeout(STALL_PAUSE);
        }
    }

    pub(super) fn held_bytes(&self) -> u64 {
        self.held.load(Ordering::Relaxed)
    }

    /// Returns how many bytes a flush of all memtables would write.
    pub(super) fn pending_bytes(&self) -> u64 {
        self.pending.load(Ordering::Relaxed)
    }

    /// Returns the maximum output size of the largest table merge.
    pub(super) fn merge_bytes(&self) -> u64 {
        self.merge.load(Ordering::Relaxed)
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
        let mut tracker = MemtableTracker::default();
        loop {
            let pressed = self.pending.load(Ordering::Relaxed) > self.flush_bytes();
            let pause = if pressed { Duration::from_millis(2) } else { Duration::from_secs(1) };
            let Calls { stop, removals, .. } = self.inbox.take(pause);
            for path in removals {
                if let Err(error) = remove_dir(&path) {
                    tracing::warn!(%error, "failed to remove a replaced generation; it stays until the next start");
                }
            }
            if stop {
                self.polled.notify_all();
                return;
            }
            self.poll(&mut tracker);
            self.polled.notify_all();
        }
    }

    /// Measures all memtables and rotates those that must be flushed.
    fn poll(&self, tracker: &mut MemtableTracker) {
        let mut known = self.generations();
        known.retain(|generation| generation.strong_count() > 0);
        let generations: Vec<_> = known.iter().filter_map(Weak::upgrade).collect();
        let budget = self.flush_bytes();
        let least_kept = KEPT_BYTES.min(self.most / 16 / (generations.len() as u64 + 1));
        let (mut held, mut pending, mut merge, mut sealed) = (0, 0, 0, 0);
        // The bytes of the buffers whose flush was requested.
        let mut leaving = 0;
        let mut candidates = Vec::new();
        let (now, lacks_space) = (Instant::now(), self.space.was_wanted());
        for generation in &generations {
            let db = generation.db();
            let holds_tables = generation.behind().is_some() && db.trees().has_old_versions();
            if lacks_space && (holds_tables || !db.is_small()) {
                // Releasing the memtables also removes tables replaced by a merge, which would otherwise stay
                // until the next flush.
                generation.release_memtables();
            }
            merge = merge.max(db.merge_bytes());
            let journals = db.journals() >= MANY_JOURNALS;
            let fits = LazyCell::new(|| db.has_space_to_flush(0));
            let mut kept = if holds_tables { least_kept } else { 0 };
            let state = generation.state();
            let (bytes, written, is_flushing) =
                (state.bytes(), state.active.written_bytes, state.sealed.is_some());
            drop(state);
            (held, pending) = (held + bytes, pending + bytes);
            if is_flushing {
                sealed += Keyspace::ALL.len() as u64;
                leaving += bytes;
            } else if bytes > 0 && db.trees().unmerged_runs() >= BACKLOG_RUNS {
                db.merge_soon();
            } else if bytes > 0 {
                let is_idle = tracker.see_buffer(id(generation), written, now) >= IDLE;
                if written >= if is_idle { IDLE_REPLAY_BYTES } else { REPLAY_BYTES } || bytes >= budget / 4 {
                    generation.flush_soon();
                    leaving += bytes;
                } else {
                    candidates.push((bytes, generation, None));
                }
            }
            for keyspace in Keyspace::ALL {
                let sizes = db.memtable_sizes(keyspace);
                let seen = tracker.see(id(generation), keyspace, sizes, now);
                let wanted = sizes.active + seen.sealed_bytes();
                (held, pending) = (held + sizes.all, pending + wanted);
                sealed += sizes.sealed as u64;
                kept += sizes.all.saturating_sub(wanted);
                if sizes.active == 0 || sizes.sealed >= SEALED_LIMIT {
                    continue;
                }
                let quiet =
                    now.duration_since(seen.since) >= IDLE && !(db.is_small() && sizes.active < TINY_BYTES);
                if sizes.active >= LARGE_BYTES.min(budget / 4) || quiet || journals {
                    if *fits {
                        self.rotate(generation, keyspace, seen, sizes);
                        sealed += 1;
                    }
                } else {
                    candidates.push((sizes.active, generation, Some((keyspace, sizes))));
                }
            }
            if tracker.may_release(id(generation), kept, least_kept, now) && !generation.release_memtables() {
                tracker.release_soon(id(generation), kept, now);
            }
        }
        tracker.forget_unseen(now);
        self.held.store(held, Ordering::Relaxed);
        self.pending.store(pending, Ordering::Relaxed);
        self.merge.store(merge, Ordering::Relaxed);
        self.space.set_queued_flushes(sealed);
        let small = SMALL_BYTES.min(budget / 2 / (candidates.len() as u64 + 1));
        candidates.sort_unstable_by_key(|&(bytes, ..)| std::cmp::Reverse(bytes));
        for (bytes, generation, memtable) in candidates {
            if pending - leaving <= budget || bytes < small {
                break;
            }
            match memtable {
                None => generation.flush_soon(),
                Some(_) if !generation.db().has_space_to_flush(0) => continue,
                Some((keyspace, sizes)) => {
                    self.rotate(
                        generation,
                        keyspace,
                        tracker.see(id(generation), keyspace, sizes, now),
                        sizes,
                    );
                }
            }
            pending -= bytes;
        }
        // Drop the references while `known` is still locked: see `deregister`.
        drop(generations);
        drop(known);
    }

    fn rotate(
        &self,
        generation: &Generation,
        keyspace: Keyspace,
        seen: &mut TrackedMemtable,
        sizes: MemtableSizes,
    ) {
        self.space.queue_flush();
        match generation.db().rotate(keyspace) {
            Ok(()) => seen.sealed.push_back(sizes.active),
            // The error poisoned the database, so the shard's next write reports it.
            Err(error) => tracing::warn!(%error, "failed to rotate a memtable"),
        }
    }
}

fn id(generation: &Arc<Generation>) -> usize {
    Arc::as_ptr(generation) as usize
}
