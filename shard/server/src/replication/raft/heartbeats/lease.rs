//! Evidence that a replica is still the leader: the messages its followers have acknowledged, and their
//! promises.
//!
//! Every append and heartbeat gets a [`Stamp`] before it is sent, and its reply is recorded with that stamp.
//! A follower confirms a read in one of two ways:
//!
//! - **ReadIndex.** The follower acknowledged a message that was stamped after the read arrived. Stamps are
//!   ordered by a counter, so no clock is involved.
//! - **Lease.** The follower replied to a heartbeat of the group or of the node with a promise not to vote for
//!   some time, and less than three quarters of that time have passed since the heartbeat was stamped. The
//!   remaining quarter allows for clock drift.
//!
//! openraft's own record cannot be used for this. It does not include the node heartbeats, it assumes that followers
//! use the leader's election timeout, and its clock stops while the machine is suspended.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use openraft_rt::Instant;

use crate::planted::{Bug, planted};
use crate::replication::raft::options::{RaftShardOptions, ReadMode, lease_of};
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

    /// Returns whether the leader may still rely on a promise of this follower.
    pub(crate) fn has_promised(&self, follower: u64, term: u64) -> bool {
        let record = self.record.lock().unpoisoned();
        record.follower(follower, term).is_some_and(|follower| self.now() < follower.lease_until)
    }

    /// Gives up the lease for the rest of a term. Call it before a leadership transfer is sent.
    pub(crate) fn revoke(&self, term: u64) {
        let mut record = self.record.lock().unpoisoned();
        record.revoked = record.revoked.max(Some(term));
    }

    pub(crate) fn is_revoked(&self, term: u64) -> bool {
        self.record.lock().unpoisoned().revoked >= Some(term)
    }

    /// Records that a reply from a follower is due.
    pub(crate) fn expect(&self, follower: u64, term: u64) {
        if let Some(follower) = self.record.lock().unpoisoned().entry(follower, term) {
            follower.expected.get_or_insert_with(|| self.now());
        }
    }

    /// Returns how long the leader has been waiting for the replies that complete a majority of each voter set.
    pub(crate) fn unanswered(&self, term: u64, voters: &[BTreeSet<u64>]) -> Duration {
        self.record.lock().unpoisoned().unanswered(term, voters, self.now())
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
    /// The last term in which the leader gave up its lease.
    revoked: Option<u64>,
}

#[derive(Debug, Default)]
struct Follower {
    /// The latest message that the follower acknowledged.
    answered: Sequence,
    /// The uptime until which the leader may rely on the follower's promises.
    lease_until: Duration,
    /// The uptime since which a reply is due.
    expected: Option<Duration>,
}

impl Record {
    fn follower(&self, follower: u64, term: u64) -> Option<&Follower> {
        self.followers.get(&follower).filter(|_| self.term == term)
    }

    /// Returns `None` if a later term has begun.
    fn entry(&mut self, follower: u64, term: u64) -> Option<&mut Follower> {
        if term > self.term {
            (self.term, self.followers) = (term, BTreeMap::new());
        }
        (term == self.term).then(|| self.followers.entry(follower).or_default())
    }

    fn add(&mut self, follower: u64, term: u64, stamp: Stamp, promise: Option<Duration>) {
        let Some(follower) = self.entry(follower, term) else { return };
        (follower.answered, follower.expected) = (follower.answered.max(stamp.sequence), None);
        if let Some(promise) = promise {
            follower.lease_until = follower.lease_until.max(stamp.uptime + lease_of(promise));
        }
    }

    fn unanswered(&self, term: u64, voters: &[BTreeSet<u64>], now: Duration) -> Duration {
        let wait = |voter: &u64| {
            let expected = self.follower(*voter, term).and_then(|follower| follower.expected);
            expected.map_or(Duration::ZERO, |since| now.saturating_sub(since))
        };
        let of_majority = |voters: &BTreeSet<u64>| {
            let count_within = |limit: Duration| voters.iter().filter(|voter| wait(voter) <= limit).count();
            voters.iter().map(wait).filter(|limit| count_within(*limit) * 2 > voters.len()).min()
        };
        voters.iter().filter_map(of_majority).max().unwrap_or_default()
    }

    fn confirms(&self, claim: Claim, voters: &[BTreeSet<u64>], now: Duration) -> bool {
        // A replica that becomes the only voter elects itself immediately, regardless of its promises. That
        // can happen only during a change of voters or after the leader has removed itself.
        let is_settled = matches!(voters, [voters] if voters.contains(&claim.leader));
        let by_lease = claim.mode == ReadMode::Lease && is_settled && self.revoked < Some(claim.term);
        let confirms = |voter: &&u64| {
            let follower = self.follower(**voter, claim.term);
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
    fn a_transfer_ends_the_lease_of_its_term_only() {
        let mut record = Record { revoked: Some(6), ..Record::default() };
        record.add(2, 7, stamp(1, 1_000), Some(ms(600)));
        assert!(record.confirms(read(ReadMode::Lease, 9), &three(), ms(1_000)));
        record.revoked = Some(7);
        assert!(!record.confirms(read(ReadMode::Lease, 9), &three(), ms(1_000)));
    }

    #[test]
    fn a_leader_waits_as_long_as_the_follower_that_completes_its_majority() {
        let mut record = Record::default();
        for (follower, since) in [(2, 100), (3, 700), (4, 400), (5, 0)] {
            record.entry(follower, 7).unwrap().expected = Some(ms(since));
        }
        assert_eq!(record.unanswered(7, &three(), ms(1_000)), ms(300));
        assert_eq!(record.unanswered(7, &[[1, 2, 3, 4, 5].into()], ms(1_000)), ms(600));
        assert_eq!(record.unanswered(7, &[[1, 2, 3].into(), [1, 5].into()], ms(1_000)), ms(1_000));
        record.add(2, 7, stamp(1, 0), None);
        assert_eq!(record.unanswered(7, &three(), ms(1_000)), ms(0));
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
