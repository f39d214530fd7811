//! Evidence that a replica is still the leader: the messages its followers have acknowledged, and their
//! promises.
//!
//! Every append and heartbeat gets a [`Stamp`] before it is sent, and its reply is recorded with that stamp.
//! A follower confirms a read in one of two ways:
//!
//! - **ReadIndex.** The follower acknowledged a message that was stamped after the read arrived. Stamps are
//!   ordered by a counter, so no clock is involved.
//! - **Lease.** The follower replied to a heartbeat with a promise not to vote for some time, and less than
//!   three quarters of that time have passed since the heartbeat was stamped. The remaining quarter allows
//!   for clock drift.
//!
//! openraft's own record cannot be used for this. It credits a reply to the last append with the same
//! position, which may have been sent much later. It assumes that followers use the leader's election
//! timeout. Its clock also stops while the machine is suspended.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use openraft_rt::Instant;

use super::options::{RaftShardOptions, ReadMode, lease_of};
use crate::planted::{Bug, planted};
use crate::runtime::Runtime;

/// A position in the sequence of messages that a replica sends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sequence(u64);

/// A lower bound on the time at which a message was sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stamp {
    sequence: Sequence,
    uptime: Duration,
}

/// The claim to confirm: this replica was still the leader in `term` when a read arrived.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Claim {
    pub(crate) leader: u64,
    pub(crate) term: u64,
    pub(crate) arrived: Sequence,
    pub(crate) mode: ReadMode,
}

/// The acknowledgements that a replica has received from its followers.
pub(crate) struct Acknowledgements<R: Runtime> {
    sent: AtomicU64,
    record: Mutex<Record>,
    created: R::Instant,
}

impl<R: Runtime> Default for Acknowledgements<R> {
    fn default() -> Self {
        Acknowledgements { sent: AtomicU64::new(0), record: Mutex::default(), created: R::Instant::now() }
    }
}

impl<R: Runtime> Acknowledgements<R> {
    /// Stamps a message. Call it before the message is sent.
    pub(crate) fn stamp(&self) -> Stamp {
        Stamp { sequence: Sequence(self.sent.fetch_add(1, Ordering::SeqCst) + 1), uptime: self.now() }
    }

    /// Returns the current position. Messages stamped later are ordered after it.
    pub(crate) fn sequence(&self) -> Sequence {
        Sequence(self.sent.load(Ordering::SeqCst))
    }

    /// Records that a follower accepted the leader of `term` in its reply to the message with this stamp.
    pub(crate) fn record(&self, follower: u64, term: u64, stamp: Stamp, promise: Option<Duration>) {
        let (stamp, promise) = if planted(Bug::CreditLateAnswers) {
            (self.stamp(), promise.or_else(|| Some(RaftShardOptions::default().election_max)))
        } else if planted(Bug::LeaseByOwnSetting) {
            // Leaves only openraft's limit, which is based on the leader's own setting.
            (stamp, promise.map(|_| Duration::from_secs(60)))
        } else {
            (stamp, promise)
        };
        self.record.lock().unpoisoned().add(follower, term, stamp, promise);
    }

    /// Returns whether a majority of each voter set confirms the claim.
    pub(crate) fn confirms(&self, claim: Claim, voters: &[BTreeSet<u64>]) -> bool {
        let record = self.record.lock().unpoisoned();
        record.confirms(claim, voters, self.now())
    }

    fn now(&self) -> Duration {
        if planted(Bug::LeaseClockStops) { self.created.elapsed() } else { R::uptime() }
    }
}

/// The acknowledgements of the latest term.
#[derive(Debug, Default)]
struct Record {
    term: u64,
    followers: BTreeMap<u64, Follower>,
}

#[derive(Debug, Default)]
struct Follower {
    /// The latest message that the follower acknowledged.
    answered: Sequence,
    /// The uptime until which the leader may rely on the follower's promises.
    lease_until: Duration,
}

impl Record {
    fn add(&mut self, follower: u64, term: u64, stamp: Stamp, promise: Option<Duration>) {
        if term > self.term {
            *self = Record { term, followers: BTreeMap::new() };
        }
        if term == self.term {
            let follower = self.followers.entry(follower).or_default();
            follower.answered = follower.answered.max(stamp.sequence);
            if let Some(promise) = promise {
                follower.lease_until = follower.lease_until.max(stamp.uptime + lease_of(promise));
            }
        }
    }

    fn confirms(&self, claim: Claim, voters: &[BTreeSet<u64>], now: Duration) -> bool {
        // A replica that becomes the only voter elects itself immediately, regardless of its promises. That
        // can happen only during a change of voters or after the leader has removed itself.
        let is_settled = matches!(voters, [voters] if voters.contains(&claim.leader));
        let by_lease = claim.mode == ReadMode::Lease && is_settled;
        let confirms = |voter: &&u64| {
            let follower = self.followers.get(voter).filter(|_| self.term == claim.term);
            **voter == claim.leader
                || follower.is_some_and(|follower| {
                    follower.answered > claim.arrived || (by_lease && now < follower.lease_until)
                })
        };
        voters.iter().all(|voters| voters.iter().filter(confirms).count() * 2 > voters.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    fn stamp(sequence: u64, at: u64) -> Stamp {
        Stamp { sequence: Sequence(sequence), uptime: ms(at) }
    }

    /// A read at replica 1 in term 7 that arrives after `arrived` messages.
    fn read(mode: ReadMode, arrived: u64) -> Claim {
        Claim { leader: 1, term: 7, arrived: Sequence(arrived), mode }
    }

    fn three() -> [BTreeSet<u64>; 1] {
        [[1, 2, 3].into()]
    }

    #[test]
    fn a_lease_lasts_three_quarters_of_the_followers_promise_from_the_sending_of_the_message() {
        let mut record = Record::default();
        record.add(2, 7, stamp(1, 1_000), Some(ms(600)));
        assert!(record.confirms(read(ReadMode::Lease, 9), &three(), ms(1_449)));
        assert!(!record.confirms(read(ReadMode::Lease, 9), &three(), ms(1_450)));
        record.add(3, 7, stamp(2, 1_000), Some(ms(4_000)));
        assert!(record.confirms(read(ReadMode::Lease, 9), &three(), ms(3_999)));
        assert!(!record.confirms(read(ReadMode::Lease, 9), &[[1, 2, 3, 4, 5].into()], ms(1_450)));
    }

    #[test]
    fn reply_without_a_promise_grants_no_lease() {
        let mut record = Record::default();
        record.add(2, 7, stamp(1, 1_000), None);
        assert!(!record.confirms(read(ReadMode::Lease, 1), &three(), ms(1_000)));
        assert!(record.confirms(read(ReadMode::Lease, 0), &three(), ms(1_000)));
    }

    #[test]
    fn index_read_needs_a_reply_to_a_later_message_regardless_of_the_clock() {
        let mut record = Record::default();
        record.add(2, 7, stamp(5, 1_000), Some(ms(600)));
        assert!(!record.confirms(read(ReadMode::Index, 5), &three(), ms(1_000)));
        record.add(2, 7, stamp(6, 1_000), None);
        record.add(2, 7, stamp(4, 1_000), None);
        assert!(record.confirms(read(ReadMode::Index, 5), &three(), ms(99_000)));
    }

    #[test]
    fn replies_count_only_in_their_own_term() {
        let mut record = Record::default();
        record.add(2, 6, stamp(5, 1_000), Some(ms(600)));
        assert!(!record.confirms(read(ReadMode::Lease, 0), &three(), ms(1_000)));
        record.add(4, 7, stamp(6, 1_000), Some(ms(600)));
        record.add(3, 6, stamp(7, 1_000), Some(ms(600)));
        assert!(!record.confirms(read(ReadMode::Lease, 0), &three(), ms(1_000)), "4 is not a voter");
    }

    #[test]
    fn there_is_no_lease_while_the_voters_change_and_both_sets_must_answer() {
        let mut record = Record::default();
        record.add(2, 7, stamp(1, 1_000), Some(ms(600)));
        for voters in [vec![[1].into(), [2].into()], vec![[2].into()]] {
            assert!(!record.confirms(read(ReadMode::Lease, 1), &voters, ms(1_000)));
            assert!(record.confirms(read(ReadMode::Lease, 0), &voters, ms(1_000)));
        }
        assert!(!record.confirms(read(ReadMode::Lease, 0), &[[1, 2].into(), [3].into()], ms(1_000)));
        assert!(Record::default().confirms(read(ReadMode::Index, 1), &[[1].into()], ms(1_000)));
    }
}
