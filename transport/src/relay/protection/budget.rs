//! The memory that the backlogs of all clients share, and the choice of the client to disconnect when it is used up.

use std::cmp::Reverse;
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
    since: Instant,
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
        let usage =
            |it: &Holder| Usage { bytes: it.bytes, age: it.since.elapsed(), idle: it.last_read.elapsed() };
        let chosen = choose(&holders.values().map(usage).collect::<Vec<_>>(), self.is_alone);
        if let Some(holder) = chosen.and_then(|index| holders.values().nth(index)) {
            holder.evicted.cancel();
        }
    }
}

/// A backlog, for how long it has existed, and for how long its client has read nothing.
#[derive(Clone, Copy)]
pub(super) struct Usage {
    pub(super) bytes: usize,
    pub(super) age: Duration,
    pub(super) idle: Duration,
}

/// Returns the client to disconnect: one that has stopped reading, or else is more than one value behind, or else the
/// latest of those with a substantial backlog, so that the earlier ones finish. Only a node that `is_alone` waits.
pub(super) fn choose(all: &[Usage], is_alone: bool) -> Option<usize> {
    let largest = |test: &dyn Fn(&Usage) -> bool| {
        (0..all.len()).filter(|at| test(&all[*at])).max_by_key(|at| all[*at].bytes)
    };
    if is_alone {
        return largest(&|it| it.idle >= STOPPED_ALONE);
    }
    let average = all.iter().map(|it| it.bytes).sum::<usize>().checked_div(all.len())?;
    // A client that has read nothing since its backlog began has no progress to lose.
    let has_not_read = |it: &Usage| it.idle >= it.age && it.bytes >= average / 2;
    let latest =
        || (0..all.len()).filter(|at| all[*at].bytes >= average / 2).max_by_key(|at| Reverse(all[*at].age));
    largest(&|it| it.idle >= STOPPED)
        .or_else(|| largest(&|it| it.bytes > LARGEST_MESSAGE))
        .or_else(|| largest(&has_not_read))
        .or_else(latest)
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
            0 => drop(holders.remove(&self.number)),
            _ => {
                let new =
                    || Holder { bytes, since: Instant::now(), last_read, evicted: self.evicted.clone() };
                let holder = holders.entry(self.number).or_insert_with(new);
                (holder.bytes, holder.last_read) = (bytes, last_read);
            }
        }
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
