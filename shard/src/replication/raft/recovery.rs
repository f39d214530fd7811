//! Recovery of a replica after its start: whether it has caught up with its group, and which part it takes in elections
//! until then if its log may lack entries that it acknowledged.
//!
//! Such a replica must not help to elect a leader that lacks them too. It gives no vote and does not stand for election
//! until it has all that a leader had committed after it came back. If a majority is in this state, no leader can be
//! elected. Then the node decides that the replicas continue with what they have.
//!
//! A replica from a restored data directory has also lost its votes, so it could help a deposed leader to commit. It follows
//! no leader until the node has found one that a quorum confirms.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};

use odgm_storage::unpoisoned::Unpoisoned;
use openraft::RaftMetrics;
use openraft_rt::WatchReceiver;
use tokio::sync::watch;

use super::state_machine::Raft;
use super::types::{Types, position};
use crate::runtime::Runtime;
use crate::state::Position;

/// The part of a replica in elections; each includes the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    /// None.
    None,
    /// It votes.
    Votes,
    /// It stands for election too.
    Campaigns,
}

/// Which leaders a replica follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trust {
    /// Any: it has all of its votes.
    Any,
    /// None yet: it was restored.
    Unconfirmed,
    /// It was restored, and follows leaders from this term on. It has caught up when it has applied this position.
    From(Position),
    /// None any more: the group has abandoned its history.
    Forked,
}

/// How far a replica has come since its start.
#[derive(Debug)]
pub(crate) struct Recovery {
    /// The first index that it heard a leader commit in its own term: with it, all that was committed before.
    pub(super) target: OnceLock<u64>,
    reached: AtomicBool,
    part: watch::Sender<Part>,
    trust: Mutex<Trust>,
}

impl Recovery {
    pub(crate) fn new(part: Part) -> Self {
        Recovery {
            target: OnceLock::new(),
            reached: AtomicBool::new(false),
            part: watch::Sender::new(part),
            trust: Mutex::new(Trust::Any),
        }
    }

    pub(crate) fn part(&self) -> Part {
        if self.trust() == Trust::Forked { Part::None } else { *self.part.borrow() }
    }

    pub(super) fn trust(&self) -> Trust {
        *self.trust.lock().unpoisoned()
    }

    /// Whether the replica may answer a leader of this term.
    pub(super) fn follows(&self, term: u64) -> bool {
        match self.trust() {
            Trust::Any => true,
            Trust::From(confirmed) => term >= confirmed.term,
            Trust::Unconfirmed | Trust::Forked => false,
        }
    }

    /// Takes the replica out of its group, unless it has caught up already. Returns whether it did.
    pub(super) fn set_restored(&self) -> bool {
        let mut trust = self.trust.lock().unpoisoned();
        if self.reached.load(Ordering::Relaxed) || *trust == Trust::Forked {
            return false;
        }
        *trust = Trust::Unconfirmed;
        self.part.send_replace(Part::None);
        true
    }

    /// Lets a restored replica follow the leaders from `confirmed.term` on.
    pub(super) fn follow_from(&self, confirmed: Position) {
        let mut trust = self.trust.lock().unpoisoned();
        if *trust == Trust::Unconfirmed {
            *trust = Trust::From(confirmed);
        }
    }

    pub(super) fn set_forked(&self) {
        *self.trust.lock().unpoisoned() = Trust::Forked;
    }

    /// Takes a larger part; never a smaller one.
    pub(super) fn raise(&self, part: Part) {
        self.part.send_if_modified(|present| {
            let more = part > *present;
            *present = part.max(*present);
            more
        });
    }

    /// Completes when the replica may stand for election.
    pub(crate) async fn campaigns(&self) {
        // The sender is this one's own.
        let _ = self.part.subscribe().wait_for(|part| *part == Part::Campaigns).await;
    }

    /// Whether the replica has applied what a leader had committed when it was first heard; once so, always.
    fn has_reached(&self, term: u64, committed: Option<Position>, applied: Option<Position>) -> bool {
        if self.reached.load(Ordering::Relaxed) {
            return true;
        }
        if let Some(committed) = committed.filter(|committed| committed.term == term) {
            self.target.get_or_init(|| committed.index);
        }
        let trust = self.trust.lock().unpoisoned();
        let has_rejoined = match *trust {
            Trust::Any => true,
            Trust::From(confirmed) => applied >= Some(confirmed),
            Trust::Unconfirmed | Trust::Forked => false,
        };
        let reached = has_rejoined
            && self.target.get().is_some_and(|target| applied.is_some_and(|at| at.index >= *target));
        self.reached.fetch_or(reached, Ordering::Relaxed);
        reached
    }

    /// openraft takes `cluster_committed` from leaders alone, never from the disk.
    pub(super) fn check<R: Runtime>(&self, metrics: &RaftMetrics<Types<R>>) -> bool {
        let committed = metrics.cluster_committed.as_ref().map(position);
        self.has_reached(metrics.current_term, committed, metrics.last_applied.as_ref().map(position))
    }

    /// Takes full part in elections once the replica has caught up, or when openraft stops.
    pub(crate) async fn follow<R: Runtime>(&self, raft: Raft<R>) {
        let mut metrics = raft.metrics();
        while !self.check(&*metrics.borrow_and_update()) {
            if metrics.changed().await.is_err() {
                return;
            }
        }
        self.raise(Part::Campaigns);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(term: u64, index: u64) -> Option<Position> {
        Some(Position { term, index })
    }

    #[test]
    fn a_replica_has_caught_up_when_it_applied_what_its_leader_had_committed_at_first() {
        let recovery = Recovery::new(Part::Campaigns);
        assert!(!recovery.has_reached(3, None, at(2, 90)), "nobody was heard");
        assert!(
            !recovery.has_reached(3, at(2, 80), at(2, 90)),
            "the leader has not committed in its term yet"
        );
        assert!(!recovery.has_reached(3, at(3, 100), at(2, 90)));
        assert!(!recovery.has_reached(3, at(3, 500), at(3, 99)));
        assert!(recovery.has_reached(3, at(3, 900), at(3, 100)), "what came later does not count");
        assert!(recovery.has_reached(4, None, None), "an election changes nothing");
    }

    #[test]
    fn a_restored_replica_follows_only_a_confirmed_leader_and_needs_its_whole_log() {
        let recovery = Recovery::new(Part::Campaigns);
        assert!(recovery.set_restored());
        assert_eq!((recovery.part(), recovery.follows(9)), (Part::None, false));
        recovery.follow_from(Position { term: 3, index: 120 });
        assert_eq!([2, 3, 4].map(|term| recovery.follows(term)), [false, true, true]);
        assert!(!recovery.has_reached(3, at(3, 100), at(3, 100)), "it may have acknowledged more");
        assert!(recovery.has_reached(4, at(4, 110), at(4, 110)), "a later leader has dropped the rest");
        assert!(!recovery.set_restored());
    }

    #[test]
    fn a_part_in_elections_only_grows() {
        let recovery = Recovery::new(Part::None);
        recovery.raise(Part::Campaigns);
        recovery.raise(Part::Votes);
        assert_eq!(recovery.part(), Part::Campaigns);
    }
}
