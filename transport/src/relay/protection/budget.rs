//! The memory that the backlogs of all clients share, and the choice of the client to disconnect when it is used up.

use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio_util::sync::CancellationToken;

use crate::bandwidth::LARGEST_MESSAGE;
use crate::unpoisoned::Unpoisoned;

/// The backlog that every client may have, outside the budget.
const FREE_BYTES: usize = 64 << 10;
/// The time without progress after which a client has stopped reading. The slowest link takes half of it to free space
/// in the send buffer.
const STOPPED: Duration = Duration::from_secs(2);
/// The same at a node that forwards no replies of other nodes, and can therefore wait.
const STOPPED_ALONE: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Budget {
    limit: usize,
    is_alone: bool,
    used: AtomicUsize,
    next_number: AtomicU64,
    /// The clients that use any of it.
    holders: Mutex<HashMap<u64, Holder>>,
}

#[derive(Debug)]
struct Holder {
    bytes: usize,
    last_read: Instant,
    evicted: CancellationToken,
}

/// One client's part of the budget.
pub(super) struct Share<'a> {
    budget: &'a Budget,
    number: u64,
    bytes: usize,
    evicted: &'a CancellationToken,
}

impl Budget {
    pub(super) fn new(limit: usize, is_alone: bool) -> Self {
        let (used, next_number, holders) = Default::default();
        Budget { limit, is_alone, used, next_number, holders }
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Half of the budget is reserved for messages that cannot be dropped.
    pub(super) fn allows_bursts(&self) -> bool {
        self.used() < self.limit / 2
    }

    /// `evicted` is cancelled when the client must be disconnected.
    pub(super) fn share<'a>(&'a self, evicted: &'a CancellationToken) -> Share<'a> {
        Share { budget: self, number: self.next_number.fetch_add(1, Ordering::Relaxed), bytes: 0, evicted }
    }

    fn evict(&self) {
        let holders = self.holders.lock().unpoisoned();
        if self.used() < self.limit || holders.values().any(|holder| holder.evicted.is_cancelled()) {
            return;
        }
        let ranked = holders
            .values()
            .filter_map(|it| Some((rank(it.bytes, it.last_read.elapsed(), self.is_alone)?, it)));
        if let Some((_, holder)) = ranked.max_by_key(|(rank, _)| *rank) {
            holder.evicted.cancel();
        }
    }
}

/// Ranks a client for disconnection: first those that pause, then by backlog. Returns `None` if the node waits for it
/// instead, as for a client that is reading a single value.
pub(super) fn rank(bytes: usize, idle: Duration, is_alone: bool) -> Option<(bool, usize)> {
    let is_evictable =
        if is_alone { idle >= STOPPED_ALONE } else { idle >= STOPPED || bytes > LARGEST_MESSAGE };
    is_evictable.then_some((idle >= STOPPED / 2, bytes))
}

impl Share<'_> {
    /// Records the size of the backlog, and when the client last read. Returns whether the backlog may grow.
    pub(super) fn update(&mut self, backlog: usize, last_read: Instant) -> bool {
        let bytes = backlog.saturating_sub(FREE_BYTES);
        if bytes == 0 && self.bytes == 0 {
            return true;
        }
        let mut holders = self.budget.holders.lock().unpoisoned();
        let used = self.budget.used() + bytes - std::mem::replace(&mut self.bytes, bytes);
        self.budget.used.store(used, Ordering::Relaxed);
        match bytes {
            0 => holders.remove(&self.number),
            _ => holders.insert(self.number, Holder { bytes, last_read, evicted: self.evicted.clone() }),
        };
        drop(holders);
        let has_room = bytes == 0 || used < self.budget.limit;
        if !has_room {
            self.budget.evict();
        }
        has_room
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        self.update(0, Instant::now());
    }
}
