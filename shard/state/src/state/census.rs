//! The locks and the queue items of partitions, as an operator sees them.

mod search;

use serde::{Deserialize, Serialize};

use super::Failure;

/// Maximum number of locks, of claims, and of failed items, that a census names.
pub const NAMED: usize = 50;

/// The locks and queue items of one or more partitions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Census {
    /// The locks.
    pub locks: Locks,
    /// The work queue.
    pub queue: WorkQueue,
}

/// The held locks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Locks {
    /// Their number.
    pub held: u64,
    /// The number of callers that wait for them.
    pub waiting: u64,
    /// Some of them; those with waiters first.
    pub named: Vec<HeldLock>,
    /// Whether the search reached its limit, so that there may be more.
    pub is_partial: bool,
}

/// A held lock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HeldLock {
    /// The id of its object.
    pub object: String,
    /// The beginning of its value.
    pub holder: String,
    /// The fencing token.
    pub token: u64,
    /// When it expires unless it is renewed.
    pub expires_unix_ms: u64,
    /// The number of callers that wait for it.
    pub waiting: u64,
    /// The beginning of the values of the first of them, in order.
    pub waiters: Vec<String>,
    /// Absent in the reports of earlier versions.
    pub times: Option<HoldTimes>,
}

/// An item that a worker holds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HeldClaim {
    /// The id of the item.
    pub object: String,
    /// The beginning of the claim's value.
    pub worker: String,
    /// The age of the claim, and its remaining time.
    pub times: HoldTimes,
}

/// The times of a lock or a claim. They are durations, because the clocks of the nodes may differ.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HoldTimes {
    /// The time since the grant, across renewals.
    pub held_ms: u64,
    /// Otherwise the grant is not recorded, and `held_ms` is a lower bound.
    pub is_exact: bool,
    /// The time until it expires unless it is renewed.
    pub left_ms: u64,
}

/// The items of a work queue.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkQueue {
    /// Whether a worker has ever claimed here. Otherwise all objects count as ready.
    pub is_used: bool,
    /// The items that can be claimed.
    pub ready: u64,
    /// The items that workers hold.
    pub claimed: u64,
    /// The items that wait for another attempt.
    pub delayed: u64,
    /// The items that are set aside.
    pub failed: u64,
    /// The id of the next item.
    pub oldest: Option<String>,
    /// When its value was written.
    pub oldest_unix_ms: Option<u64>,
    /// Some of the claims, oldest first.
    pub claims: Vec<HeldClaim>,
    /// Some of the items that are set aside, by id.
    pub failures: Vec<(String, Failure)>,
    /// Whether the search reached its limit. Items of the other kinds may then be missing, or count as ready.
    pub is_partial: bool,
}

impl WorkQueue {
    fn add_claims(&mut self, claims: Vec<HeldClaim>) {
        self.claims.extend(claims);
        self.claims.sort_by(|a, b| (b.times.held_ms, &a.object).cmp(&(a.times.held_ms, &b.object)));
        self.claims.truncate(NAMED);
    }
}

impl Census {
    /// Accounts for the time since the census was taken.
    pub fn advance(&mut self, elapsed_ms: u64) {
        let locks = self.locks.named.iter_mut().filter_map(|lock| lock.times.as_mut());
        for times in locks.chain(self.queue.claims.iter_mut().map(|claim| &mut claim.times)) {
            times.held_ms = times.held_ms.saturating_add(elapsed_ms);
            times.left_ms = times.left_ms.saturating_sub(elapsed_ms);
        }
    }

    /// Adds the census of other partitions.
    pub fn add(&mut self, other: Census) {
        let Census { locks, queue } = self;
        let sums = [
            (&mut locks.held, other.locks.held),
            (&mut locks.waiting, other.locks.waiting),
            (&mut queue.ready, other.queue.ready),
            (&mut queue.claimed, other.queue.claimed),
            (&mut queue.delayed, other.queue.delayed),
            (&mut queue.failed, other.queue.failed),
        ];
        sums.into_iter().for_each(|(sum, more)| *sum = sum.saturating_add(more));
        locks.is_partial |= other.locks.is_partial;
        locks.named.extend(other.locks.named);
        locks.named.sort_by(|a, b| (b.waiting, &a.object).cmp(&(a.waiting, &b.object)));
        locks.named.truncate(NAMED);
        queue.is_used |= other.queue.is_used;
        queue.is_partial |= other.queue.is_partial;
        if other.queue.oldest_unix_ms.unwrap_or(u64::MAX) < queue.oldest_unix_ms.unwrap_or(u64::MAX) {
            (queue.oldest, queue.oldest_unix_ms) = (other.queue.oldest, other.queue.oldest_unix_ms);
        }
        queue.add_claims(other.queue.claims);
        queue.failures.extend(other.queue.failures);
        queue.failures.sort_by(|a, b| a.0.cmp(&b.0));
        queue.failures.truncate(NAMED);
    }
}
