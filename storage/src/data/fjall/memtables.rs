//! The write buffers of a node: one thread that decides which memtable of which shard is written to
//! disk next, within one budget, and lets writers wait when the disk cannot follow.

use std::cell::LazyCell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use super::database::MemtableSizes;
use super::dirs::remove_dir;
use super::generation::Generation;
use super::inbox::{Calls, Inbox};
use super::memtable_tracker::{MemtableTracker, TrackedMemtable};
use super::shared_space::SharedSpace;
use crate::data::Keyspace;
use crate::unpoisoned::Unpoisoned;

/// A memtable of this size is written whatever the budget: a journal to replay stays short.
const LARGE_BYTES: u64 = 16 << 20;
/// The budget is not enforced by memtables smaller than this, as their tables would be too many; unless
/// there are so many memtables that it could not be kept otherwise.
const SMALL_BYTES: u64 = 256 << 10;
/// A memtable that saw no write for this long is written, so that its journal can go.
const IDLE: Duration = Duration::from_secs(30);
/// Not so one below this size in a small database: that keeps its journal anyway, and a table would cost more.
const TINY_BYTES: u64 = 16 << 10;
/// Journals of a database from which on all its memtables are written, to let the oldest go.
const MANY_JOURNALS: usize = 3;
/// Flushed memtables of a shard below this stay in memory until its next rotation, unless there are many shards.
const KEPT_BYTES: u64 = 1 << 20;
/// Sealed memtables of a keyspace that wait for the disk; fjall makes writers sleep at four.
const SEALED_LIMIT: usize = 2;
/// Written bytes after which the thread looks again.
const STEP_BYTES: u64 = 1 << 20;
/// How long one write may be held back.
const STALL_DEADLINE: Duration = Duration::from_secs(10);

/// What the thread and the stores share.
#[derive(Debug)]
pub(super) struct WriteBuffers {
    /// What all memtables may take. From five eighths of it on they are written to disk, at three quarters
    /// writers wait; the rest is for those that are on disk and not yet given back.
    most: u64,
    generations: Mutex<Vec<Weak<Generation>>>,
    inbox: Arc<Inbox>,
    room: Arc<SharedSpace>,
    /// Memory of all memtables: as last measured, and what was written since.
    held: AtomicU64,
    /// The part of it that a flush frees: what an open view holds on to stops no writer.
    pending: AtomicU64,
    unseen: AtomicU64,
    /// What the largest merge of tables may write, as last measured.
    merge: AtomicU64,
    looked: Condvar,
}

impl WriteBuffers {
    /// For memtables of so many bytes: there writers wait for the disk.
    pub(super) fn new(most: u64, room: Arc<SharedSpace>) -> Arc<Self> {
        Arc::new(WriteBuffers {
            most,
            generations: Mutex::default(),
            inbox: Arc::default(),
            room,
            held: AtomicU64::new(0),
            pending: AtomicU64::new(0),
            unseen: AtomicU64::new(0),
            merge: AtomicU64::new(0),
            looked: Condvar::new(),
        })
    }

    pub(super) fn register(&self, generation: &Arc<Generation>) {
        self.generations().push(Arc::downgrade(generation));
    }

    /// Forgets a generation; when it returns, the thread holds no reference to it.
    pub(super) fn deregister(&self, generation: &Arc<Generation>) {
        self.generations().retain(|known| !std::ptr::eq(known.as_ptr(), Arc::as_ptr(generation)));
    }

    /// Where the thread of these buffers is asked for something.
    pub(super) fn inbox(&self) -> &Arc<Inbox> {
        &self.inbox
    }

    pub(super) fn stop(&self) {
        self.inbox.stop();
    }

    /// Counts a write, and holds the writer back while too much waits for the disk.
    pub(super) fn written(&self, bytes: u64) {
        self.held.fetch_add(bytes, Ordering::Relaxed);
        let pending = self.pending.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if self.unseen.fetch_add(bytes, Ordering::Relaxed) + bytes >= STEP_BYTES {
            self.unseen.store(0, Ordering::Relaxed);
            self.inbox.look();
        }
        if pending > self.stall_bytes() {
            self.stall();
        }
    }

    pub(super) fn held_bytes(&self) -> u64 {
        self.held.load(Ordering::Relaxed)
    }

    /// What a flush of all memtables would write.
    pub(super) fn pending_bytes(&self) -> u64 {
        self.pending.load(Ordering::Relaxed)
    }

    /// What the largest merge of tables may write.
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
            inbox.look = true;
            self.inbox.wake();
            inbox = self.looked.wait_timeout(inbox, left).unpoisoned().0;
        }
    }

    fn generations(&self) -> MutexGuard<'_, Vec<Weak<Generation>>> {
        self.generations.lock().unpoisoned()
    }

    /// The thread: until [`WriteBuffers::stop`].
    pub(super) fn run(&self) {
        let mut tracker = MemtableTracker::default();
        loop {
            let pressed = self.pending.load(Ordering::Relaxed) > self.flush_bytes();
            let pause = if pressed { Duration::from_millis(2) } else { Duration::from_secs(1) };
            let Calls { stop, removals, .. } = self.inbox.take(pause);
            for path in removals {
                if let Err(error) = remove_dir(&path) {
                    tracing::warn!(%error, "a replaced generation stays until the next start");
                }
            }
            if stop {
                self.looked.notify_all();
                return;
            }
            self.look(&mut tracker);
            self.looked.notify_all();
        }
    }

    /// Measures all memtables and rotates those that must go.
    fn look(&self, tracker: &mut MemtableTracker) {
        let mut known = self.generations();
        known.retain(|generation| generation.strong_count() > 0);
        let generations: Vec<_> = known.iter().filter_map(Weak::upgrade).collect();
        let budget = self.flush_bytes();
        let least_kept = KEPT_BYTES.min(self.most / 16 / (generations.len() as u64 + 1));
        let (mut held, mut pending, mut merge, mut sealed) = (0, 0, 0, 0);
        let mut candidates = Vec::new();
        let (now, lacks_room) = (Instant::now(), self.room.was_wanted());
        for generation in &generations {
            let db = generation.db();
            if lacks_room && !db.is_small() {
                // The tables that a merge has replaced go with the memtables, and else at the next flush only.
                generation.release_memtables();
            }
            merge = merge.max(db.merge_bytes());
            let journals = db.journals() >= MANY_JOURNALS;
            let fits = LazyCell::new(|| db.has_room_to_flush());
            let mut kept = 0;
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
                    candidates.push((sizes, generation, keyspace));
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
        self.room.set_queued_flushes(sealed);
        let small = SMALL_BYTES.min(budget / 2 / (candidates.len() as u64 + 1));
        candidates.sort_unstable_by_key(|&(sizes, ..)| std::cmp::Reverse(sizes.active));
        for (sizes, generation, keyspace) in candidates {
            if pending <= budget || sizes.active < small {
                break;
            }
            if !generation.db().has_room_to_flush() {
                continue;
            }
            self.rotate(generation, keyspace, tracker.see(id(generation), keyspace, sizes, now), sizes);
            pending -= sizes.active;
        }
        // While `known` is locked no reference outlives this call: see `deregister`.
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
        self.room.queue_flush();
        match generation.db().rotate(keyspace) {
            Ok(()) => seen.sealed.push_back(sizes.active),
            // It poisoned the database, so the next write of the shard reports it.
            Err(error) => tracing::warn!(%error, "a memtable was not rotated"),
        }
    }
}

fn id(generation: &Arc<Generation>) -> usize {
    Arc::as_ptr(generation) as usize
}
