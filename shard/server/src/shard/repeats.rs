//! Keeps a shortage from refusing the retry of a command that has taken effect.
//!
//! `READ_ONLY` and `QUOTA` say that a command was not applied, and are decided before the state machine could recognize
//! its request id. They therefore apply only if no earlier attempt is remembered or may still be applied.

use std::collections::HashMap;
use std::sync::Mutex;

use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_storage::unpoisoned::Unpoisoned;
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64;

use super::handler::RequestHandler;
use super::refusal;
use crate::replication::ShardStatus;
use crate::runtime::Runtime;
use crate::state::Command;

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

impl Attempt<'_> {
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

impl<R: Runtime> RequestHandler<R> {
    /// Call this just before the command is proposed.
    pub(super) fn begin_attempt(&self, command: &Command) -> Option<Attempt<'_>> {
        let id = xxh3_64(command.rid.as_ref()?);
        self.attempts.lock().unpoisoned().begin(id);
        Some(Attempt { attempts: &self.attempts, status: &self.status, id, is_finished: false })
    }

    /// Reconsiders a refusal for lack of space. Succeeds if the command only repeats one that was applied.
    pub(super) fn unless_repeated(&self, command: &Command, refused: Refusal) -> Result<(), Refusal> {
        let Some(rid) = command.rid.as_ref().filter(|_| matches!(refused.code, Code::ReadOnly | Code::Quota))
        else {
            return Err(refused);
        };
        // Read before the view, which then has the outcome of a decided attempt.
        let ShardStatus { applied, last_log_index, .. } = *self.status.borrow();
        // Another leader may have shortened the log.
        let applied = applied.map(|at| if Some(at.index) < last_log_index { at.index } else { u64::MAX });
        let is_open = self.attempts.lock().unpoisoned().is_open(xxh3_64(rid), applied);
        if self.state.view().remembers(command).map_err(refusal::of)? {
            return Ok(());
        }
        let open = || format!("an earlier attempt of this command may still be applied; {}", refused.message);
        Err(if is_open { Refusal::new(Code::Unavailable, open()) } else { refused })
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
