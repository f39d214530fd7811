//! The samples that a replica has received but does not know to be stored. Uses no clock and no I/O.
//!
//! Samples carry no id, so a change confirms the oldest held sample of its key that has the same value, and
//! supersedes the samples before it. A change without such a sample was written by a command, or its sample
//! has not arrived here. It supersedes the samples that arrived before its commit time, and is remembered for
//! a short time in case its sample follows.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::time::Duration;

use odgm_shard_protocol::object::ObjectKey;

use super::sample::{AppliedChange, HeldSample, fingerprint};
use crate::ntp::ntp64_ms;

/// How long a change waits for its sample.
const EARLY: Duration = Duration::from_secs(5);
/// Maximum number of changes that wait for their samples.
const MAX_EARLY: usize = 1 << 16;
/// Maximum number of keys whose `every` interval is tracked. The samples of further keys are not delayed.
const MAX_KEYS: usize = 1 << 18;
/// With `every`, only the newest sample is held, so a change that commits this soon after its arrival may be
/// that of an older sample.
const COMMIT_DELAY_MS: u64 = 1000;

/// When a sample may be written, and its number in the order of arrival.
pub(super) type Place = (Duration, u64);

#[derive(Debug, Default)]
pub(super) struct Backlog {
    samples: BTreeMap<Place, HeldSample>,
    keys: HashMap<ObjectKey, KeyState>,
    arrivals: u64,
    /// An upper bound on the number of changes that wait for their samples.
    early: usize,
}

#[derive(Debug, Default)]
struct KeyState {
    /// The held samples, oldest first.
    held: VecDeque<Place>,
    /// The fingerprints of the changes that wait for their samples, oldest first.
    early: VecDeque<u64>,
    early_until: Duration,
    /// The commit time of the last change seen.
    changed: u64,
    /// The end of the current `every` interval.
    quiet_until: Duration,
}

impl KeyState {
    fn is_needed(&self, now: Duration) -> bool {
        !self.held.is_empty() || !self.early.is_empty() || self.quiet_until > now
    }
}

impl Backlog {
    /// Returns whether nothing is held or remembered.
    pub(super) fn is_idle(&self) -> bool {
        self.keys.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.samples.len()
    }

    /// Returns when the next sample may be written.
    pub(super) fn next_due(&self) -> Option<Duration> {
        self.samples.first_key_value().map(|((due, _), _)| *due)
    }

    /// Returns the keys that have held samples.
    pub(super) fn held_keys(&self) -> Vec<ObjectKey> {
        self.keys.iter().filter(|(_, state)| !state.held.is_empty()).map(|(key, _)| key.clone()).collect()
    }

    /// Returns the keys whose newest held sample is a delete.
    pub(super) fn deleted_keys(&self) -> HashSet<ObjectKey> {
        let newest = self.keys.values().filter_map(|state| self.samples.get(state.held.back()?));
        newest.filter(|sample| sample.value.is_none()).map(|sample| sample.key.clone()).collect()
    }

    /// Holds a sample, unless its change was already applied. Samples must be added in the order of arrival.
    pub(super) fn add(&mut self, sample: HeldSample) {
        let now = sample.arrival.uptime;
        let state = self.keys.entry(sample.key.clone()).or_default();
        if !state.early.is_empty() {
            let own = fingerprint(sample.value.as_ref());
            match state.early.iter().position(|early| *early == own).filter(|_| now <= state.early_until) {
                Some(at) => {
                    state.early.drain(..=at);
                    return state.held.drain(..).for_each(|place| drop(self.samples.remove(&place)));
                }
                None => state.early.clear(),
            }
        }
        let is_delayed = sample.every.is_some() && sample.value.is_some();
        let due = if is_delayed { now.max(state.quiet_until) } else { now };
        let kept = state.held.partition_point(|older| sample.every.is_none() && older.0 <= due);
        state.held.drain(kept..).for_each(|place| drop(self.samples.remove(&place)));
        self.arrivals += 1;
        state.held.push_back((due, self.arrivals));
        self.samples.insert((due, self.arrivals), sample);
    }

    /// Releases the samples that a change confirms or supersedes.
    pub(super) fn confirm(&mut self, change: AppliedChange, now: Duration) {
        let state = self.keys.entry(change.key.clone()).or_default();
        state.changed = change.time;
        let mut held = state.held.iter().filter_map(|place| self.samples.get(place));
        let own = held.clone().position(|sample| fingerprint(sample.value.as_ref()) == change.fingerprint);
        let is_newer = |sample: &HeldSample| {
            let delay = sample.every.map_or(0, |_| ntp64_ms(COMMIT_DELAY_MS));
            sample.arrival.wall.saturating_add(delay) >= change.time
        };
        let released = own.map(|at| at + 1).or_else(|| held.position(is_newer)).unwrap_or(state.held.len());
        state.held.drain(..released).for_each(|place| drop(self.samples.remove(&place)));
        if own.is_some() || now > state.early_until {
            state.early.clear();
        }
        if own.is_none() && self.early < MAX_EARLY {
            self.early += 1;
            state.early.push_back(change.fingerprint);
            state.early_until = now + EARLY;
        }
        if !state.is_needed(now) {
            self.keys.remove(&change.key);
        }
    }

    /// Like [`Backlog::confirm`], for a stored value, whose change may have been seen already.
    pub(super) fn confirm_stored(&mut self, stored: AppliedChange, now: Duration) {
        let Some(state) = self.keys.get(&stored.key) else { return };
        let oldest = state.held.front().and_then(|place| self.samples.get(place));
        if stored.time > state.changed && oldest.is_some_and(|sample| stored.time > sample.arrival.wall) {
            self.confirm(stored, now);
        }
    }

    /// Removes and returns the first samples that are due at `until`, in order, while `fits` accepts them.
    pub(super) fn take_due(
        &mut self,
        until: Duration,
        now: Duration,
        mut fits: impl FnMut(&HeldSample) -> bool,
    ) -> Vec<(Place, HeldSample)> {
        let mut places = Vec::new();
        for (place, sample) in self.samples.range(..=(until, u64::MAX)) {
            if !fits(sample) {
                break;
            }
            places.push(*place);
        }
        self.take(places, now)
    }

    /// Removes and returns the samples of keys whose newest sample should have been proposed
    /// before `cutoff`, in order.
    pub(super) fn take_overdue(&mut self, cutoff: Duration, now: Duration) -> Vec<(Place, HeldSample)> {
        let is_overdue = |key: &ObjectKey| {
            let newest = self.keys.get(key).and_then(|state| self.samples.get(state.held.back()?));
            newest.is_some_and(|sample| sample.due_by() <= cutoff)
        };
        let overdue = self.samples.range(..=(cutoff, u64::MAX)).filter(|(_, sample)| is_overdue(&sample.key));
        self.take(overdue.map(|(place, _)| *place).collect(), now)
    }

    /// Each place must be the oldest of its key when its turn comes.
    fn take(&mut self, places: Vec<Place>, now: Duration) -> Vec<(Place, HeldSample)> {
        let mut taken = Vec::with_capacity(places.len());
        for place in places {
            let Some(sample) = self.samples.remove(&place) else { continue };
            let is_tracked = self.keys.len() <= MAX_KEYS;
            if let Some(state) = self.keys.get_mut(&sample.key) {
                state.held.pop_front();
                if let Some(every) = sample.every.filter(|_| is_tracked && sample.value.is_some()) {
                    state.quiet_until = now + every;
                }
                if !state.is_needed(now) {
                    self.keys.remove(&sample.key);
                }
            }
            taken.push((place, sample));
        }
        taken
    }

    /// Holds a taken sample again. Call it for the newest sample first, and before anything is added.
    pub(super) fn put_back(&mut self, place: Place, sample: HeldSample) {
        self.keys.entry(sample.key.clone()).or_default().held.push_front(place);
        self.samples.insert(place, sample);
    }

    /// Forgets what is too old. Returns the number of samples that were given up, `hold` after they were due.
    pub(super) fn sweep(&mut self, now: Duration, hold: Duration) -> usize {
        let before = self.samples.len();
        self.samples.retain(|_, sample| sample.due_by() + hold > now);
        self.early = 0;
        self.keys.retain(|_, state| {
            state.held.retain(|place| self.samples.contains_key(place));
            if now > state.early_until {
                state.early.clear();
            }
            self.early += state.early.len();
            state.is_needed(now)
        });
        before - self.samples.len()
    }
}
