//! The keys that may differ, and whose turn is next. Sends nothing and reads no clock.
//!
//! A few turns are reserved for the newest changes, those of the site first. The others go round the objects, so that
//! every key gets its turn. The keys of one object take turns, because a write's condition covers the whole object.

use std::collections::BTreeMap;
use std::ops::Bound;

use odgm_shard_protocol::object::{ObjectId, ObjectKey};

use super::side::SyncSide;

/// The revision of a change of which only the effect is known.
pub(super) const UNKNOWN: u64 = u64::MAX;
/// The number of turns for the newest changes, and for large values.
const NEWEST_TURNS: usize = 4;
const LONG_TURNS: usize = 32;
/// The number of other turns grows while they take less than `TURN_MS`.
const MAX_WINDOW: usize = 64;
const TURN_MS: u64 = 1000;

/// What is known about the changes of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Change {
    /// The revision of the last one on each side.
    pub(super) revisions: [u64; 2],
    /// The sides on which one was seen. A key may also just have been found in a list.
    pub(super) is_written: [bool; 2],
    /// A time before all of them, or `None` if they are from before this attempt.
    pub(super) after: Option<u64>,
    /// The revision of the site that the last turn has passed on, if that was a moment ago.
    pub(super) passed: Option<u64>,
}

impl Change {
    fn and(self, other: Change) -> Change {
        Change {
            revisions: [0, 1].map(|side| self.revisions[side].max(other.revisions[side])),
            is_written: [0, 1].map(|side| self.is_written[side] || other.is_written[side]),
            after: self.after.min(other.after),
            passed: self.passed.max(other.passed),
        }
    }

    fn is_within(&self, revisions: [u64; 2]) -> bool {
        self.revisions[0] <= revisions[0] && self.revisions[1] <= revisions[1]
    }
}

/// Why a key is set aside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pause {
    Busy,
    Expiring,
    /// It waits until the site has some of the objects.
    Extra,
    Refused,
    TimedOut,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_new: bool,
    is_from_site: bool,
    number: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lane {
    Newest,
    Round,
    Long,
}

/// Whether other keys of the object may start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Access {
    Undecided,
    Shared,
    Reserved,
}

#[derive(Debug)]
struct Turn {
    change: Change,
    lane: Lane,
    access: Access,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    waiting: BTreeMap<ObjectKey, (Rank, Change)>,
    /// The waiting keys of each object, and the objects by their highest rank.
    objects: BTreeMap<ObjectId, BTreeMap<Rank, ObjectKey>>,
    ranked: BTreeMap<Rank, ObjectId>,
    running: BTreeMap<ObjectKey, Turn>,
    /// With the time of their next turn.
    paused: BTreeMap<ObjectKey, (Change, Pause, u64)>,
    /// The revisions at which keys were recently equal. The sync's own writes come back as changes.
    equal: BTreeMap<ObjectKey, [u64; 2]>,
    /// The last object of the round.
    cursor: Option<ObjectId>,
    /// The number of turns in the round, less one.
    window: usize,
    is_round_next: bool,
    numbers: u64,
}

impl Queue {
    pub(super) fn add(&mut self, key: ObjectKey, change: Change) {
        let known = self
            .waiting
            .get(&key)
            .map(|(_, known)| known)
            .or_else(|| self.paused.get(&key).map(|(known, ..)| known));
        let known = known.map(|known| &known.revisions).filter(|revisions| !revisions.contains(&UNKNOWN));
        if known.into_iter().chain(self.equal.get(&key)).any(|revisions| change.is_within(*revisions)) {
            return;
        }
        let earlier = self.remove(&key).or_else(|| Some(self.paused.remove(&key)?.0));
        let mut all = earlier.map_or(change, |earlier| earlier.and(change));
        all.passed = all.passed.max(self.equal.get(&key).map(|revisions| revisions[1]));
        self.numbers += 1;
        let is_from_site = all.is_written[SyncSide::Site as usize];
        let rank = Rank { is_new: change.after.is_some(), is_from_site, number: self.numbers };
        self.update(&key.object, |keys| drop(keys.insert(rank, key.clone())));
        self.waiting.insert(key, (rank, all));
    }

    /// Starts the turn of a key, if one may start.
    pub(super) fn start(&mut self) -> Option<(ObjectKey, Change)> {
        let newest = || Some((self.newest()?, Lane::Newest));
        let round = || Some((self.next_in_round()?, Lane::Round));
        // The lanes alternate, or a busy key would keep its object from the round.
        let (key, lane) = if self.is_round_next { round().or_else(newest) } else { newest().or_else(round) }?;
        self.is_round_next = lane == Lane::Newest;
        if lane == Lane::Round {
            self.cursor = Some(key.object.clone());
        }
        let change = self.remove(&key)?;
        self.running.insert(key.clone(), Turn { change, lane, access: Access::Undecided });
        Some((key, change))
    }

    /// Ends a turn that has left nothing to do for the changes up to `revisions`.
    pub(super) fn finish(&mut self, key: &ObjectKey, revisions: [u64; 2], took_ms: u64) {
        let is_full = self.turns_in(Lane::Round) > self.window;
        if self.running.remove(key).is_some_and(|turn| turn.lane == Lane::Round) {
            if took_ms < TURN_MS && is_full {
                self.window = (self.window + 1).min(MAX_WINDOW - 1);
            } else if took_ms > TURN_MS * 2 {
                self.window = self.window * 3 / 4;
            }
        }
        if self.waiting.get(key).is_some_and(|(_, change)| change.is_within(revisions)) {
            self.remove(key);
        } else if let Some((_, change)) = self.waiting.get_mut(key) {
            change.passed = Some(revisions[1]);
        }
        self.equal.insert(key.clone(), revisions);
    }

    /// Ends a turn that has to be repeated at a time, or when the key changes.
    pub(super) fn pause(&mut self, key: &ObjectKey, pause: Pause, until: u64) {
        let Some(Turn { mut change, .. }) = self.running.remove(key) else { return };
        change.passed = None;
        self.equal.remove(key);
        match self.waiting.get_mut(key) {
            Some((_, later)) => *later = change.and(*later),
            None => drop(self.paused.insert(key.clone(), (change, pause, until))),
        }
    }

    /// Queues the paused keys that are due.
    pub(super) fn resume(&mut self, is_due: impl Fn(Pause, u64) -> bool) {
        let due = Vec::from_iter(self.paused.extract_if(.., |_, (_, pause, until)| is_due(*pause, *until)));
        due.into_iter().for_each(|(key, (change, ..))| self.add(key, change));
    }

    pub(super) fn share(&mut self, key: &ObjectKey) {
        if let Some(turn) = self.running.get_mut(key).filter(|turn| turn.access == Access::Undecided) {
            turn.access = Access::Shared;
        }
    }

    /// Starts no further keys of the object, whose writes would fail the condition of this one.
    pub(super) fn stop_sharing(&mut self, key: &ObjectKey) {
        if let Some(turn) = self.running.get_mut(key).filter(|turn| turn.access == Access::Shared) {
            turn.access = Access::Undecided;
        }
    }

    /// Lets other keys pass one whose value takes many requests.
    pub(super) fn step_aside(&mut self, key: &ObjectKey) {
        self.share(key);
        let has_room = self.turns_in(Lane::Long) < LONG_TURNS;
        if let Some(turn) = self.running.get_mut(key).filter(|_| has_room) {
            turn.lane = Lane::Long;
            turn.change.passed = None;
        }
    }

    /// Reserves an object for its only running turn.
    pub(super) fn reserve(&mut self, object: &ObjectId) -> bool {
        let mut turns = self.running.iter_mut().filter(|(key, _)| key.object == *object);
        let (Some((_, turn)), None) = (turns.next(), turns.next()) else { return false };
        turn.access = Access::Reserved;
        true
    }

    /// Forgets the equal keys whose changes no poll will return again.
    pub(super) fn forget_equal(&mut self, is_passed: impl Fn(&ObjectKey, [u64; 2]) -> bool) {
        self.equal.retain(|key, revisions| !is_passed(key, *revisions));
    }

    /// Returns the keys that are in their turn, or have had one since the last poll.
    pub(super) fn touched(&self) -> Vec<ObjectKey> {
        self.running.keys().chain(self.equal.keys()).cloned().collect()
    }

    /// Returns the number of keys that wait for their turn or are in it.
    pub(super) fn active(&self) -> usize {
        self.waiting.len() + self.running.len()
    }

    /// Returns all keys that may differ. A key that has changed during its turn appears twice.
    pub(super) fn unsettled(&self) -> impl Iterator<Item = (&ObjectKey, &Change, Option<Pause>)> {
        let waiting = self.waiting.iter().map(|(key, (_, change))| (key, change, None));
        let running = self.running.iter().map(|(key, turn)| (key, &turn.change, None));
        self.paused
            .iter()
            .map(|(key, (change, pause, _))| (key, change, Some(*pause)))
            .chain(running)
            .chain(waiting)
    }

    fn newest(&self) -> Option<ObjectKey> {
        let has_room = self.turns_in(Lane::Newest) < NEWEST_TURNS;
        let mut urgent =
            self.ranked.iter().rev().take_while(|(rank, _)| has_room && (rank.is_new || rank.is_from_site));
        urgent.find_map(|(_, object)| self.first_free(object, self.objects.get(object)?.values().rev()))
    }

    fn next_in_round(&self) -> Option<ObjectKey> {
        if self.turns_in(Lane::Round) > self.window {
            return None;
        }
        let after = self.cursor.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut round = self.objects.range::<ObjectId, _>((after, Bound::Unbounded)).chain(&self.objects);
        round.find_map(|(object, keys)| self.first_free(object, keys.values()))
    }

    fn first_free<'a>(
        &self,
        object: &ObjectId,
        mut keys: impl Iterator<Item = &'a ObjectKey>,
    ) -> Option<ObjectKey> {
        let own = ObjectKey { object: object.clone(), entry: None };
        let mut turns = self.running.range(own..).take_while(|(key, _)| key.object == *object);
        let is_free = turns.all(|(_, turn)| turn.access == Access::Shared);
        is_free.then(|| keys.find(|key| !self.running.contains_key(*key)).cloned())?
    }

    fn turns_in(&self, lane: Lane) -> usize {
        self.running.values().filter(|turn| turn.lane == lane).count()
    }

    fn remove(&mut self, key: &ObjectKey) -> Option<Change> {
        let (rank, change) = self.waiting.remove(key)?;
        self.update(&key.object, |keys| drop(keys.remove(&rank)));
        Some(change)
    }

    fn update(&mut self, object: &ObjectId, change: impl FnOnce(&mut BTreeMap<Rank, ObjectKey>)) {
        let mut keys = self.objects.remove(object).unwrap_or_default();
        if let Some((rank, _)) = keys.last_key_value() {
            self.ranked.remove(rank);
        }
        change(&mut keys);
        if let Some((rank, _)) = keys.last_key_value() {
            self.ranked.insert(*rank, object.clone());
            self.objects.insert(object.clone(), keys);
        }
    }
}

#[cfg(test)]
mod tests;
