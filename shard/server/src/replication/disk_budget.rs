//! A node's disk space budget for data from other replicas. Their nodes may have more free space, so a
//! replica that accepted everything would fill its disk and then be unable to accept even deletes.
//!
//! The node updates the budget several times a second. Until the first update, it is unlimited.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_storage::unpoisoned::Unpoisoned;

/// How long a snapshot must fit only in place of its replica before that is rebuilt. Space may be reclaimed meanwhile.
const CRAMPED_TIME: Duration = Duration::from_secs(10);
/// How long a copy that did not fit is postponed unless the budget grows. Its source may shrink meanwhile.
const COPY_PAUSE: Duration = Duration::from_secs(600);

/// The disk space budget as of the last disk check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Allowance {
    /// Bytes of values that the local replicas may accept until the next check.
    pub value_bytes: u64,
    /// Stored bytes of snapshots that fit on this node.
    pub snapshot_bytes: u64,
    /// The other nodes that are online and accept all data sent to them.
    pub others_with_room: BTreeSet<NodeId>,
}

impl Default for Allowance {
    fn default() -> Self {
        Allowance { value_bytes: u64::MAX, snapshot_bytes: u64::MAX, others_with_room: BTreeSet::new() }
    }
}

/// The disk space budget of a node.
#[derive(Debug, Default)]
pub struct Room(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    allowance: Allowance,
    /// Bytes reserved for snapshots in progress.
    reserved_bytes: u64,
    /// Bytes of values that were accepted and are not applied yet.
    unapplied_bytes: u64,
    /// The part of a discarded replica's space that its successor must leave free to follow the log.
    headroom_bytes: u64,
    behind: BTreeSet<GroupId>,
    /// The uptimes of the first and the last offer of a snapshot that fits only in place of the replica.
    cramped: BTreeMap<GroupId, (Duration, Duration)>,
    full_followers: BTreeSet<(GroupId, NodeId)>,
    /// The budget with which the copy of a replica did not fit, and the uptime of that.
    postponed: BTreeMap<GroupId, (u64, Duration)>,
}

/// A disk space reservation for a snapshot, released on drop.
#[derive(Debug)]
pub(super) struct SnapshotReservation {
    room: Arc<Room>,
    bytes: u64,
}

/// The space for values that are accepted but not applied, released on drop.
#[derive(Debug)]
pub(crate) struct ValueReservation {
    room: Arc<Room>,
    bytes: u64,
}

impl Room {
    /// Updates the budget with the result of a new disk check, less the values that are not applied yet.
    pub fn allow(&self, allowance: Allowance) {
        let mut state = self.lock();
        let value_bytes = allowance.value_bytes.saturating_sub(state.unapplied_bytes);
        state.allowance = Allowance { value_bytes, ..allowance };
    }

    /// Sets the space that a replica which is rebuilt in place must leave free.
    pub fn set_headroom(&self, bytes: u64) {
        self.lock().headroom_bytes = bytes;
    }

    /// Returns the stored bytes of further snapshots that fit.
    pub(crate) fn snapshot_bytes(&self) -> u64 {
        let state = self.lock();
        state.allowance.snapshot_bytes.saturating_sub(state.reserved_bytes)
    }

    /// Returns the groups whose local replica lags because the latest entries or snapshot did not fit.
    pub fn behind(&self) -> BTreeSet<GroupId> {
        self.lock().behind.clone()
    }

    /// Replaces the set of followers, in groups led by this node, that have no space for a snapshot. No
    /// snapshot is written for them, because it would use up local space.
    pub fn set_without_room(&self, followers: BTreeSet<(GroupId, NodeId)>) {
        self.lock().full_followers = followers;
    }

    pub(super) fn is_full(&self, group: GroupId, node: NodeId) -> bool {
        self.lock().full_followers.contains(&(group, node))
    }

    /// Returns whether a majority of these voters is on other nodes that have free space.
    pub fn has_majority_elsewhere(&self, voters: impl IntoIterator<Item = NodeId>) -> bool {
        let state = self.lock();
        is_majority(voters, |node| state.allowance.others_with_room.contains(&node))
    }

    /// Deducts `bytes` from the budget for values, if they fit.
    pub(super) fn take(&self, bytes: u64) -> bool {
        let left = &mut self.lock().allowance.value_bytes;
        left.checked_sub(bytes).map(|rest| *left = rest).is_some()
    }

    /// Returns the budget with which the copy of a replica begins, or `None` while it is postponed.
    pub(super) fn begin_copy(&self, group: GroupId, uptime: Duration) -> Option<u64> {
        let mut state = self.lock();
        let budget = state.allowance.value_bytes;
        let is_postponed = |(failed, at): &(u64, Duration)| {
            budget <= failed.saturating_add(failed / 4) && uptime < *at + COPY_PAUSE
        };
        state.postponed.retain(|other, attempt| *other != group || is_postponed(attempt));
        (!state.postponed.contains_key(&group)).then_some(budget)
    }

    /// Records that a copy which began with `budget` did not fit.
    pub(super) fn postpone_copy(&self, group: GroupId, budget: u64, uptime: Duration) {
        self.lock().postponed.insert(group, (budget, uptime));
    }

    /// Deducts `bytes` of accepted values from later budgets too, until the result is dropped.
    pub(super) fn reserve_values(self: &Arc<Self>, bytes: u64) -> ValueReservation {
        self.lock().unapplied_bytes += bytes;
        ValueReservation { room: self.clone(), bytes }
    }

    /// Reserves `bytes` of stored snapshot data, if they fit.
    pub(super) fn reserve(self: &Arc<Self>, bytes: u64) -> Option<SnapshotReservation> {
        let mut state = self.lock();
        let all = state.reserved_bytes.checked_add(bytes);
        state.reserved_bytes = all.filter(|all| *all <= state.allowance.snapshot_bytes)?;
        Some(SnapshotReservation { room: self.clone(), bytes })
    }

    pub(super) fn falls_behind(&self, group: GroupId) {
        self.lock().behind.insert(group);
    }

    pub(super) fn catches_up(&self, group: GroupId) {
        let mut state = self.lock();
        state.behind.remove(&group);
        state.cramped.remove(&group);
    }

    /// Records that a snapshot did not fit beside a replica of `own_bytes`.
    pub(super) fn lacks_space_for_snapshot(
        &self,
        group: GroupId,
        needed_bytes: u64,
        own_bytes: u64,
        uptime: Duration,
    ) {
        let mut state = self.lock();
        state.behind.insert(group);
        let free = state.allowance.snapshot_bytes.saturating_mul(2);
        let earlier = state.cramped.remove(&group).filter(|(_, last)| uptime < *last + CRAMPED_TIME);
        let gained = own_bytes.saturating_sub(state.headroom_bytes);
        if free < needed_bytes && needed_bytes - free <= gained && group != GroupId::SYSTEM {
            state.cramped.insert(group, (earlier.map_or(uptime, |(first, _)| first), uptime));
        }
    }

    /// Returns whether a replica can catch up only by giving up its data first.
    pub(crate) fn is_cramped(&self, group: GroupId, uptime: Duration) -> bool {
        let offers = self.lock().cramped.get(&group).copied();
        offers.is_some_and(|(first, last)| last >= first + CRAMPED_TIME && uptime < last + CRAMPED_TIME)
    }

    pub(crate) fn forget_cramped(&self, group: GroupId) {
        self.lock().cramped.remove(&group);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unpoisoned()
    }
}

/// Returns whether more than half of the voters have free space.
pub(super) fn is_majority(
    voters: impl IntoIterator<Item = NodeId>,
    has_space: impl Fn(NodeId) -> bool,
) -> bool {
    voters.into_iter().map(|voter| if has_space(voter) { 1 } else { -1 }).sum::<i64>() > 0
}

impl Drop for SnapshotReservation {
    fn drop(&mut self) {
        self.room.lock().reserved_bytes -= self.bytes;
    }
}

impl Drop for ValueReservation {
    fn drop(&mut self) {
        self.room.lock().unapplied_bytes -= self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_accepted_until_capacity_is_exhausted() {
        let room = Room::default();
        room.allow(Allowance { value_bytes: 10, ..Allowance::default() });
        assert_eq!([7, 7, 3, 1].map(|bytes| room.take(bytes)), [true, false, true, false]);
    }

    #[test]
    fn a_copy_that_did_not_fit_waits_for_more_space_or_a_pause() {
        let begins = |value_bytes, uptime| {
            let room = Room::default();
            room.postpone_copy(GroupId(1), 100, Duration::ZERO);
            room.allow(Allowance { value_bytes, ..Allowance::default() });
            assert_eq!(room.begin_copy(GroupId(2), uptime), Some(value_bytes));
            room.begin_copy(GroupId(1), uptime).is_some()
        };
        assert_eq!(
            [begins(125, COPY_PAUSE / 2), begins(126, COPY_PAUSE / 2), begins(1, COPY_PAUSE)],
            [false, true, true]
        );
    }

    #[test]
    fn concurrent_snapshots_share_the_free_space() {
        let room = Arc::new(Room::default());
        room.allow(Allowance { snapshot_bytes: 10, ..Allowance::default() });
        let first = room.reserve(6).unwrap();
        assert!(room.reserve(5).is_none() && room.reserve(u64::MAX).is_none());
        drop(first);
        assert!(room.reserve(10).is_some());
    }

    #[test]
    fn a_replica_is_given_up_only_if_its_successor_can_follow_the_log() {
        let is_cramped = |headroom| {
            let room = Room::default();
            room.allow(Allowance { snapshot_bytes: 10, ..Allowance::default() });
            room.set_headroom(headroom);
            (0..3).for_each(|offer| {
                room.lacks_space_for_snapshot(GroupId(1), 100, 100, CRAMPED_TIME / 2 * offer)
            });
            room.is_cramped(GroupId(1), CRAMPED_TIME)
        };
        assert_eq!([20, 21].map(is_cramped), [true, false]);
    }

    #[test]
    fn half_of_the_voters_is_not_a_majority() {
        let room = Room::default();
        room.allow(Allowance { others_with_room: [NodeId(2), NodeId(3)].into(), ..Allowance::default() });
        assert!(room.has_majority_elsewhere([1, 2, 3].map(NodeId)));
        assert!(!room.has_majority_elsewhere([1, 2].map(NodeId)));
        assert!(!room.has_majority_elsewhere([1, 2, 3, 4].map(NodeId)));
    }
}
