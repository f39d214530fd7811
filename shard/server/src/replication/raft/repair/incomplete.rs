//! Recovery of a replica after startup: whether it has caught up with its group and, if its log may be
//! missing acknowledged entries, how it participates in elections until then.
//!
//! Such a replica must not help elect a leader that is also missing those entries. It neither votes nor
//! campaigns until it has everything that a leader had committed after the replica returned. If a majority is
//! in this state, no leader can be elected, and the node decides that the replicas continue with the entries
//! they have.
//!
//! A replica from a restored data directory has also lost its votes, so it could help a deposed leader
//! commit. It follows no leader until the node has found one that a quorum confirms.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};

use odgm_storage::unpoisoned::Unpoisoned;
use openraft::RaftMetrics;
use openraft_rt::WatchReceiver;

use crate::replication::raft::store::state_machine::Raft;
use crate::replication::raft::types::{Types, position};
use crate::runtime::Runtime;
use crate::state::Position;

/// A replica's level of participation in elections. Each level includes the previous one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    /// Does not participate.
    None,
    /// Votes.
    Votes,
    /// Votes and campaigns.
    Campaigns,
}

/// Which leaders a replica follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trust {
    /// Any leader: the replica has lost no votes.
    Any,
    /// No leader yet: the replica was restored.
    Unconfirmed,
    /// The replica was restored and follows leaders of this term or later. It has caught up once it has
    /// applied this position.
    From(Position),
    /// No leader: the group has abandoned the replica's history.
    Forked,
}

/// The recovery progress of a replica since startup.
#[derive(Debug)]
pub(crate) struct Recovery {
    /// The first index that the replica saw a leader commit in the leader's own term. It covers everything
    /// committed earlier.
    pub(crate) target: OnceLock<u64>,
    reached: AtomicBool,
    part: Mutex<Part>,
    trust: Mutex<Trust>,
}

impl Recovery {
    pub(crate) fn new(part: Part) -> Self {
        Recovery {
            target: OnceLock::new(),
            reached: AtomicBool::new(false),
            part: Mutex::new(part),
            trust: Mutex::new(Trust::Any),
        }
    }

    pub(crate) fn part(&self) -> Part {
        if self.trust() == Trust::Forked { Part::None } else { *self.part.lock().unpoisoned() }
    }

    pub(crate) fn trust(&self) -> Trust {
        *self.trust.lock().unpoisoned()
    }

    /// Returns whether the replica may reply to a leader of this term.
    pub(crate) fn follows(&self, term: u64) -> bool {
        match self.trust() {
            Trust::Any => true,
            Trust::From(confirmed) => term >= confirmed.term,
            Trust::Unconfirmed | Trust::Forked => false,
        }
    }

    /// Suspends the replica's participation in its group, unless it has already caught up. Returns whether it
    /// was suspended.
    pub(crate) fn set_restored(&self) -> bool {
        let mut trust = self.trust.lock().unpoisoned();
        if self.reached.load(Ordering::Relaxed) || *trust == Trust::Forked {
            return false;
        }
        *trust = Trust::Unconfirmed;
        *self.part.lock().unpoisoned() = Part::None;
        true
    }

    /// Lets a restored replica follow leaders of `confirmed.term` or later.
    pub(crate) fn follow_from(&self, confirmed: Position) {
        let mut trust = self.trust.lock().unpoisoned();
        if *trust == Trust::Unconfirmed {
            *trust = Trust::From(confirmed);
        }
    }

    pub(crate) fn set_forked(&self) {
        *self.trust.lock().unpoisoned() = Trust::Forked;
    }

    /// Raises the level of participation. Never lowers it.
    pub(crate) fn raise(&self, part: Part) {
        let mut present = self.part.lock().unpoisoned();
        *present = part.max(*present);
    }

    /// Returns whether the replica has applied everything that a leader had committed at first contact. Once
    /// true, it stays true.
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

    /// Returns whether the replica has caught up. openraft sets `cluster_committed` only from leaders, never
    /// from disk.
    pub(crate) fn check<R: Runtime>(&self, metrics: &RaftMetrics<Types<R>>) -> bool {
        let committed = metrics.cluster_committed.as_ref().map(position);
        self.has_reached(metrics.current_term, committed, metrics.last_applied.as_ref().map(position))
    }

    /// Enables full participation in elections once the replica has caught up. Returns early if openraft
    /// stops.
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
    fn replica_has_caught_up_when_it_applied_the_initial_commit_index_of_its_leader() {
        let recovery = Recovery::new(Part::Campaigns);
        assert!(!recovery.has_reached(3, None, at(2, 90)), "no leader has been heard from");
        assert!(
            !recovery.has_reached(3, at(2, 80), at(2, 90)),
            "the leader has not committed in its term yet"
        );
        assert!(!recovery.has_reached(3, at(3, 100), at(2, 90)));
        assert!(!recovery.has_reached(3, at(3, 500), at(3, 99)));
        assert!(recovery.has_reached(3, at(3, 900), at(3, 100)), "later commits do not count");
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
        assert!(recovery.has_reached(4, at(4, 110), at(4, 110)), "a later leader has discarded the rest");
        assert!(!recovery.set_restored());
    }

    #[test]
    fn election_participation_only_increases() {
        let recovery = Recovery::new(Part::None);
        recovery.raise(Part::Campaigns);
        recovery.raise(Part::Votes);
        assert_eq!(recovery.part(), Part::Campaigns);
    }
}
