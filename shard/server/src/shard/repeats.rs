//! Keeps a shortage from refusing the retry of a command that has taken effect.
//!
//! `READ_ONLY` and `QUOTA` say that a command was not applied, and are decided before the state machine could recognize
//! its request id. They therefore apply only if no earlier attempt is remembered or may still be applied.

use std::collections::HashMap;
use std::sync::Mutex;

use odgm_storage::unpoisoned::Unpoisoned;
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64;

use crate::replication::ShardStatus;

/// The proposed commands whose outcomes this replica does not know, by the hashes of their request ids.
#[derive(Debug, Default)]
pub(super) struct OpenAttempts {
    /// The number of attempts that are awaited.
    awaited: HashMap<u64, u32>,
    /// The end of the log when an attempt was given up. It is decided once that entry is applied.
    abandoned: HashMap<u64, Option<u64>>,
    /// The size of `abandoned` at which the decided attempts are removed.
    prune_at: usize,
}

impl OpenAttempts {
    /// Returns whether an attempt with this request id may still be applied by a replica with this status.
    pub(super) fn contains(&self, rid: &[u8], status: &ShardStatus) -> bool {
        // Another leader may have shortened the log.
        let applied = |index| if Some(index) < status.last_log_index { index } else { u64::MAX };
        self.is_open(xxh3_64(rid), status.applied.map(|at| applied(at.index)))
    }

    fn begin(&mut self, id: u64) {
        *self.awaited.entry(id).or_default() += 1;
    }

    fn end(&mut self, id: u64) {
        match self.awaited.remove(&id) {
            Some(count @ 2..) => drop(self.awaited.insert(id, count - 1)),
            _ if self.awaited.is_empty() => self.awaited.shrink_to(1024),
            _ => {}
        }
    }

    fn abandon(&mut self, id: u64, last: Option<u64>, applied: Option<u64>) {
        self.abandoned.insert(id, last);
        if self.abandoned.len() > self.prune_at {
            self.abandoned.retain(|_, last| *last > applied);
            self.prune_at = 2 * self.abandoned.len();
        }
    }

    fn is_open(&self, id: u64, applied: Option<u64>) -> bool {
        self.awaited.contains_key(&id) || self.abandoned.get(&id).is_some_and(|last| *last > applied)
    }
}

/// A proposed command. Dropping it before [`Attempt::finish`] leaves its outcome open.
pub(super) struct Attempt<'a> {
    attempts: &'a Mutex<OpenAttempts>,
    status: &'a watch::Receiver<ShardStatus>,
    id: u64,
    is_finished: bool,
}

impl<'a> Attempt<'a> {
    /// Call this just before the command with this request id is proposed.
    pub(super) fn begin(
        attempts: &'a Mutex<OpenAttempts>,
        status: &'a watch::Receiver<ShardStatus>,
        rid: &[u8],
    ) -> Self {
        let id = xxh3_64(rid);
        attempts.lock().unpoisoned().begin(id);
        Attempt { attempts, status, id, is_finished: false }
    }

    pub(super) fn finish(mut self) {
        self.is_finished = true;
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let mut attempts = self.attempts.lock().unpoisoned();
        attempts.end(self.id);
        if !self.is_finished {
            let status = self.status.borrow();
            attempts.abandon(self.id, status.last_log_index, status.applied.map(|at| at.index));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_is_open_until_it_has_an_outcome_or_the_log_before_its_end_is_applied() {
        let mut attempts = OpenAttempts::default();
        [1, 1, 2].into_iter().for_each(|id| attempts.begin(id));
        [1, 2].into_iter().for_each(|id| attempts.end(id));
        assert_eq!([1, 2].map(|id| attempts.is_open(id, Some(9))), [true, false]);
        attempts.end(1);
        attempts.abandon(1, Some(7), Some(5));
        assert_eq!([6, 7].map(|applied| attempts.is_open(1, Some(applied))), [true, false]);
        (10..1000).for_each(|id| attempts.abandon(id, Some(id), Some(id - 3)));
        assert!(attempts.abandoned.len() < 10 && attempts.is_open(999, Some(998)));
    }
}
