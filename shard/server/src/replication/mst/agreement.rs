//! Tracks the progress of the other replicas to determine which tombstones can be removed.
//!
//! A complete exchange proves that each side has everything that the other had when the exchange began, by
//! their respective clocks. Once a replica has everything stamped up to a time H, and every other replica has
//! everything that this replica had at that moment, all replicas have everything up to H. This time is the
//! *floor*. It holds for all replicas, so they share it with each other.
//!
//! A replica excludes tombstones at or below the highest known floor from its fingerprints. It removes
//! tombstones at or below the floor that it established itself. Only a message sent before the last exchange
//! with its sender could resurrect such a key, and those messages are ignored.

use std::collections::{BTreeMap, BTreeSet};

use odgm_shard_protocol::object::ReplicaId;
use serde::{Deserialize, Serialize};

/// Stored in the data layer; times are NTP64.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Agreement {
    /// This replica issues no further stamps at or below this time.
    pub(super) promised: u64,
    /// Per peer: this replica has everything that the peer had at this time of the peer's clock.
    pub(super) have: BTreeMap<ReplicaId, u64>,
    /// Per peer: the peer has everything that this replica had at this time of the local clock.
    pub(super) seen: BTreeMap<ReplicaId, u64>,
    /// A candidate floor, and the local time at which this replica had everything up to that floor.
    candidate: Option<(u64, u64)>,
    /// The floor established by this replica.
    pub(super) floor: u64,
    /// The highest known floor.
    pub(super) retired: u64,
    /// The time of the newest tombstone that was removed.
    pub(super) dropped: u64,
}

impl Agreement {
    /// Records a completed exchange with a peer, which began at these times of the two clocks.
    pub(super) fn exchange_ended(&mut self, peer: ReplicaId, theirs: u64, ours: u64) {
        let have = self.have.entry(peer).or_default();
        *have = theirs.max(*have);
        let seen = self.seen.entry(peer).or_default();
        *seen = ours.max(*seen);
    }

    /// Returns whether a message that a peer sent at this time of its clock cannot contain anything new.
    pub(super) fn is_stale(&self, peer: ReplicaId, clock: u64) -> bool {
        self.have.get(&peer).is_some_and(|have| clock <= *have)
    }

    /// Raises the floor as far as the other replicas of the placement allow. `now` is the local clock. A candidate
    /// waits for at least `delay`, in which the caller can [hold](Self::hold) the floor.
    pub(super) fn advance(&mut self, others: &BTreeSet<ReplicaId>, now: u64, delay: u64) {
        let least = |times: &BTreeMap<ReplicaId, u64>| {
            others.iter().map(|other| times.get(other).copied().unwrap_or(0)).min().unwrap_or(now)
        };
        // Local writes are complete only up to `now`.
        let (complete, seen) = (least(&self.have).min(now), least(&self.seen));
        let (candidate, at) = *self.candidate.get_or_insert((complete, now));
        if at <= seen && at.saturating_add(delay) <= now {
            self.raise(candidate);
            self.candidate = Some((complete, now));
        }
    }

    /// Raises the floor established by this replica.
    pub(super) fn raise(&mut self, floor: u64) {
        self.floor = self.floor.max(floor);
        self.retired = self.retired.max(self.floor);
    }

    /// Keeps the floor until all replicas have exchanged what they have `now`. A replica outside the placement takes part in no
    /// exchange, and its entries can be older than any.
    pub(super) fn hold(&mut self, now: u64) {
        self.candidate = Some((0, now));
    }

    /// Drops the unconfirmed floor after a placement change, because the new replicas were not consulted.
    pub(super) fn placement_changed(&mut self) {
        self.candidate = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const B: ReplicaId = ReplicaId(2);
    const C: ReplicaId = ReplicaId(3);

    #[test]
    fn a_replica_whose_clock_is_behind_vouches_for_no_write_that_it_may_still_stamp() {
        let others = BTreeSet::from([B]);
        let mut agreed = Agreement::default();
        agreed.exchange_ended(B, 500, 100);
        agreed.advance(&others, 101, 0);
        agreed.exchange_ended(B, 510, 102);
        agreed.advance(&others, 103, 0);
        assert_eq!(agreed.floor, 101);
    }

    #[test]
    fn an_only_replica_raises_its_floor_only_to_a_time_that_is_as_old_as_the_delay() {
        let mut agreed = Agreement::default();
        let floors = [100, 103, 104, 900, 901].map(|now| {
            agreed.advance(&BTreeSet::new(), now, 4);
            agreed.floor
        });
        assert_eq!(floors, [0, 0, 100, 104, 104]);
    }

    #[test]
    fn a_held_floor_rises_after_two_further_exchanges() {
        let (others, mut agreed) = (BTreeSet::from([B]), Agreement::default());
        agreed.exchange_ended(B, 100, 100);
        agreed.hold(101);
        let floors = [102, 104, 106].map(|now| {
            agreed.advance(&others, now, 0);
            agreed.exchange_ended(B, now + 1, now + 1);
            agreed.floor
        });
        assert_eq!(floors, [0, 0, 103]);
    }

    #[test]
    fn the_floor_waits_for_every_replica_in_both_directions() {
        let others = BTreeSet::from([B, C]);
        let mut agreed = Agreement::default();
        agreed.exchange_ended(B, 100, 101);
        agreed.advance(&others, 110, 0);
        assert_eq!(agreed.floor, 0, "no exchange with C yet");
        agreed.exchange_ended(C, 120, 121);
        agreed.exchange_ended(B, 130, 131);
        agreed.advance(&others, 140, 0);
        agreed.advance(&others, 141, 0);
        assert_eq!(agreed.floor, 0, "no peer has seen the state that was complete at 140");
        agreed.exchange_ended(B, 150, 151);
        agreed.advance(&others, 152, 0);
        assert_eq!(agreed.floor, 0);
        agreed.exchange_ended(C, 160, 161);
        agreed.advance(&others, 162, 0);
        assert_eq!(agreed.floor, 120);
    }
}
