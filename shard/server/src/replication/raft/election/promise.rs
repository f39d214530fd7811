//! A follower's promise to take no part in an election, on which its leader's [`lease`](crate::replication::raft::heartbeats::lease) rests.
//!
//! Node heartbeats renew the promise without involving openraft, so it is enforced outside openraft too: every vote
//! request that the replica sends or receives must pass [`Promise::admit_ballot`]. A promise is renewed only for
//! a leader whose heartbeat openraft accepted, and only if no vote request has passed since that heartbeat
//! arrived. A replica that renews it has therefore voted in no later term.

use std::time::Duration;

use odgm_transport::link::PeerId;

use crate::planted::{Bug, planted};

/// A leader whose heartbeat was accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Leader {
    pub(crate) node: PeerId,
    pub(crate) term: u64,
}

/// The number of vote requests that have passed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Ballots(u64);

/// Times are relative to the start of the replica.
#[derive(Debug, Default)]
pub(crate) struct Promise {
    leader: Option<Leader>,
    until: Duration,
    ballots: Ballots,
}

impl Promise {
    /// Read it before a heartbeat is passed to openraft.
    pub(crate) fn ballots(&self) -> Ballots {
        self.ballots
    }

    /// Records that openraft accepted a heartbeat that arrived after `seen` vote requests.
    pub(crate) fn accept(&mut self, leader: Leader, seen: Ballots) {
        if seen == self.ballots {
            self.leader = Some(leader);
        }
    }

    /// Extends the promise to this leader. Returns `false` if the replica first needs a heartbeat from it.
    pub(crate) fn renew(&mut self, leader: Leader, until: Duration) -> bool {
        let follows = self.leader == Some(leader);
        if follows {
            self.until = self.until.max(until);
        }
        follows
    }

    /// Returns whether a vote request may be sent or handled. A leader transfers its leadership only after it has
    /// given up its lease, so the promise does not apply to a transfer.
    pub(crate) fn admit_ballot(&mut self, now: Duration, is_transfer: bool) -> bool {
        let is_admitted = is_transfer || now >= self.until || planted(Bug::BreakPromise);
        if is_admitted {
            (self.leader, self.ballots) = (None, Ballots(self.ballots.0 + 1));
        }
        is_admitted
    }

    /// Ends the promise, because the leader of `term` is transferring its leadership.
    pub(crate) fn release(&mut self, term: u64) {
        if self.leader.take_if(|leader| leader.term == term).is_some() {
            self.until = Duration::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: Leader = Leader { node: PeerId(1), term: 7 };

    const fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    fn promised() -> Promise {
        let mut promise = Promise::default();
        promise.accept(LEADER, promise.ballots());
        assert!(promise.renew(LEADER, ms(600)));
        promise
    }

    #[test]
    fn only_a_transfer_passes_before_the_promise_expires() {
        assert!(!promised().admit_ballot(ms(599), false));
        assert!(promised().admit_ballot(ms(600), false));
        assert!(promised().admit_ballot(ms(0), true));
    }

    #[test]
    fn a_promise_is_renewed_only_for_the_accepted_leader() {
        for other in [Leader { node: PeerId(2), ..LEADER }, Leader { term: 8, ..LEADER }] {
            let mut promise = promised();
            assert!(!promise.renew(other, ms(2_000)));
            assert!(promise.admit_ballot(ms(600), false));
        }
    }

    #[test]
    fn a_heartbeat_from_before_a_vote_request_does_not_restore_the_leader() {
        let mut promise = promised();
        let seen = promise.ballots();
        assert!(promise.admit_ballot(ms(600), false));
        promise.accept(LEADER, seen);
        assert!(!promise.renew(LEADER, ms(2_000)));
        promise.accept(LEADER, promise.ballots());
        assert!(promise.renew(LEADER, ms(2_000)));
    }

    #[test]
    fn a_transfer_of_another_term_releases_nothing() {
        let mut promise = promised();
        promise.release(6);
        assert!(!promise.admit_ballot(ms(0), false));
        promise.release(7);
        assert!(promise.admit_ballot(ms(0), false));
    }
}
