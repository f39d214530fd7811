//! Matches applied changes with held samples.
//!
//! Samples carry no id, so a change confirms the oldest held sample of its key that has the same value, and
//! supersedes the samples before it. Any other change supersedes the samples that arrived before its commit time.
//! Unless a command made it, it is remembered for a short time in case its sample follows.
//!
//! A sample without wildcards makes exactly one change, so this match needs no clock while none is dropped. Replicas
//! disagree on the keys that a wildcard changes. Where the origin of a change is known, the two kinds are therefore
//! never matched with each other.

use std::collections::BTreeMap;
use std::time::Duration;

use odgm_shard_protocol::object::ObjectKey;

use super::{Backlog, KeyState, MAX_THINNED, Number, Samples, concerned};
use crate::ntp::ntp64_ms;
use crate::runtime::ntp64;
use crate::shard::capture::sample::{AppliedChange, CLOCK_SKEW, EARLY, HeldSample, fingerprint};
use crate::shard::capture::wildcard::Wildcard;
use crate::state::Origin;

/// Maximum number of fingerprints that the keys remember.
const MAX_EARLY: usize = 1 << 16;
/// The sample of an entry is searched among this many of the oldest of its key, and as many on each side of its time.
const SEARCHED_SAMPLES: usize = 256;
/// With `every`, only the newest sample is held, so a change that commits this soon after its arrival may be
/// that of an older sample.
const COMMIT_DELAY_MS: u64 = 1000;

impl KeyState {
    /// Releases the oldest held sample if it is part of a wildcard, is not in flight, and `is_done` accepts it.
    fn release_expanded(&mut self, samples: &mut Samples, is_done: impl Fn(&HeldSample) -> bool) -> bool {
        let released = self.held.front().copied().filter(|next| {
            samples.due(*next).is_some()
                && samples.get(*next).is_some_and(|it| it.is_expanded() && is_done(it))
        });
        released.and_then(|next| samples.remove(next)).and_then(|_| self.held.pop_front()).is_some()
    }

    /// Returns whether the entry of this sample has preceded it.
    pub(super) fn take_early_entry(&mut self, sample: &HeldSample) -> bool {
        let is_own = |(time, fingerprint): &(u64, u64)| {
            *fingerprint == sample.fingerprint
                && sample.time.is_some_and(|own| own.abs_diff(*time) <= ntp64(CLOCK_SKEW))
        };
        self.early_entries.iter().position(is_own).and_then(|at| self.early_entries.remove(at)).is_some()
    }
}

impl Backlog {
    /// Releases the samples that a change confirms or supersedes.
    pub(in crate::shard::capture) fn confirm(&mut self, change: AppliedChange, now: Duration) {
        self.skip_pause(now);
        if change.origin == Origin::Wildcard {
            if let Some(state) = self.keys.get_mut(&change.key) {
                state.changed = change.time;
                state.release_expanded(&mut self.samples, |it| Some(it.fingerprint) == change.fingerprint);
            }
            return;
        }
        let is_unmarked = change.origin == Origin::Command && change.may_follow_sample;
        if let Some(fingerprint) = change.fingerprint.filter(|_| is_unmarked) {
            self.unmarked.insert(&change.key, fingerprint, now);
        }
        let (first_wildcard, may_be_wildcard) = (self.first_wildcard(), change.origin != Origin::Sample);
        let state = self.keys.entry(change.key.clone()).or_default();
        state.changed = change.time;
        state.expire(now);
        let is_superseded = change.fingerprint.is_some_and(|fingerprint| {
            std::iter::from_fn(|| state.superseded.pop_front()).any(|older| older == fingerprint)
        });
        let explains = |(_, wildcard): &(Number, Wildcard)| {
            Some(wildcard.fingerprint) == change.fingerprint && wildcard.matches(&change.key)
        };
        let mut held = state.held.iter().filter_map(|number| self.samples.get(*number));
        let is_own = |sample: &HeldSample| {
            Some(sample.fingerprint) == change.fingerprint && (may_be_wildcard || !sample.is_expanded())
        };
        let own = held.clone().position(is_own).filter(|_| !is_superseded);
        // A sample in doubt may belong to an earlier change, and then the sample of this one is still on its way.
        let is_received = is_superseded || own.is_some_and(|at| state.held[at] != state.doubted);
        // Where commands are not marked, only its value tells one from a skipped sample.
        let may_be_skipped = |fingerprint| {
            change.origin == Origin::Sample
                || state.thinned.len() == MAX_THINNED
                || state.thinned.contains(&fingerprint)
        };
        let may_be_delayed = change.fingerprint.is_some_and(may_be_skipped) && !change.is_delete;
        let is_newer = |sample: &HeldSample| {
            let delay = sample.every.filter(|_| may_be_delayed).map_or(0, |_| ntp64_ms(COMMIT_DELAY_MS));
            match change.committed_by {
                Some(uptime) => sample.arrival.uptime > uptime,
                None => sample.arrival.wall.saturating_add(delay) >= change.time,
            }
        };
        let released = own
            .map(|at| at + 1)
            .or_else(|| is_superseded.then_some(0))
            .or_else(|| held.position(is_newer))
            .unwrap_or(state.held.len());
        for number in state.held.drain(..released) {
            let is_remembered =
                change.fingerprint.is_none() && number != state.doubted && self.early < MAX_EARLY;
            if let Some(sample) = self.samples.remove(number).filter(|it| is_remembered && !it.is_expanded())
            {
                self.early += 1;
                state.superseded.push_back(sample.fingerprint);
                state.early_until = now + EARLY;
            }
        }
        // A put with wildcards was expanded for a value that no longer exists.
        while change.is_delete && state.release_expanded(&mut self.samples, |_| true) {}
        let has_arrived = is_received || (may_be_wildcard && self.wildcards.iter().any(explains));
        if has_arrived {
            state.early.clear();
            self.unmatched.remove(&change.key);
        } else if change.may_follow_sample {
            self.unmatched.insert(&change.key, change.fingerprint.filter(|_| !is_unmarked), now);
        }
        state.is_last_early = false;
        if let Some(fingerprint) = change.fingerprint.filter(|_| !has_arrived && self.early < MAX_EARLY) {
            self.early += 1;
            state.is_last_early = true;
            state.early.push_back(fingerprint);
            state.early_until = now + EARLY;
        }
        if !state.is_needed(now, first_wildcard) {
            self.keys.remove(&change.key);
        }
    }

    /// Releases the sample of a series that became the entry with this time. Without a timestamp, that is the nearest
    /// one within `tolerance` that has the same value. Returns whether there is one.
    pub(in crate::shard::capture) fn confirm_entry(
        &mut self,
        change: &AppliedChange,
        time: u64,
        tolerance: u64,
        now: Duration,
    ) -> bool {
        let Some(state) = self.keys.get_mut(&change.key) else { return false };
        if state.matched.contains(&time) {
            return true;
        }
        let mut nearest = None;
        // Samples that were never confirmed must not hide the later ones, which would then hide theirs.
        let is_before = |number: &Number| self.samples.get(*number).is_some_and(|it| it.time < Some(time));
        let place = if tolerance == 0 { 0 } else { state.held.partition_point(is_before) };
        let around = state.held.iter().take(place + SEARCHED_SAMPLES);
        let around = around.skip(place.saturating_sub(SEARCHED_SAMPLES).max(SEARCHED_SAMPLES));
        for &number in state.held.iter().take(SEARCHED_SAMPLES).chain(around) {
            let Some(sample) = self.samples.get(number) else { continue };
            let distance = sample.time.map_or(u64::MAX, |own| own.abs_diff(time));
            if distance == 0 || (distance <= tolerance && Some(sample.fingerprint) == change.fingerprint) {
                nearest = nearest.into_iter().chain([(distance, number)]).min();
            }
            if distance == 0 {
                break;
            }
        }
        let Some((distance, number)) = nearest else { return false };
        if distance > 0 {
            state.matched.push_front(time);
            state.matched.truncate(SEARCHED_SAMPLES);
            state.early_until = now + EARLY;
        }
        self.settle(number, now);
        true
    }

    /// Releases the puts that a delete with this time covers, which makes no change if they were never stored here. If the
    /// delete may be a held sample, later puts may have arrived before its time too, so all are left to [`Backlog::confirm`].
    pub(in crate::shard::capture) fn release_deleted(&mut self, key: &ObjectKey, time: u64, now: Duration) {
        self.unmarked.insert(key, fingerprint(None), now);
        let held = |state: &KeyState| {
            Vec::from_iter(state.held.iter().filter_map(|it| Some((*it, self.samples.get(*it)?))))
        };
        if self.keys.get(key).is_some_and(|state| held(state).iter().any(|(_, it)| it.value.is_none())) {
            return;
        }
        self.unmatched.insert(key, None, now);
        let covered = concerned(&self.keys, std::slice::from_ref(key)).flat_map(held);
        let covered =
            covered.filter(|(number, it)| it.arrival.wall < time && self.samples.due(*number).is_some());
        for number in Vec::from_iter(covered.map(|(number, _)| number)) {
            self.settle(number, now);
        }
    }

    /// Remembers an entry of another replica that matched no sample, because its sample may follow.
    pub(in crate::shard::capture) fn expect_sample(
        &mut self,
        change: AppliedChange,
        time: u64,
        now: Duration,
    ) {
        let Some(fingerprint) = change.fingerprint.filter(|_| self.early < MAX_EARLY) else { return };
        self.skip_pause(now);
        let state = self.keys.entry(change.key).or_default();
        if state.early_entries.len() == SEARCHED_SAMPLES {
            state.early_entries.pop_front();
        } else {
            self.early += 1;
        }
        state.early_entries.push_back((time, fingerprint));
        state.early_until = now + EARLY;
    }

    /// Remembers an entry that was stored during a pause. Its sample may have waited, and so have a much later time.
    pub(in crate::shard::capture) fn note_missed(&mut self, change: AppliedChange) {
        if let Some(fingerprint) = change.fingerprint.filter(|_| self.missed.len() < MAX_EARLY) {
            *self.missed.entry((fingerprint, change.key)).or_default() += 1;
        }
    }

    /// Releases one equal sample for each missed entry, of those that `is_stale` accepts by their arrival.
    pub(in crate::shard::capture) fn release_missed(
        &mut self,
        is_stale: impl Fn(Duration) -> bool,
        now: Duration,
    ) {
        let mut missed = std::mem::take(&mut self.missed);
        if missed.is_empty() {
            return;
        }
        let mut is_stored = |sample: &HeldSample| {
            let entries = missed.get_mut(&(sample.fingerprint, sample.key.clone()));
            entries.filter(|entries| **entries > 0).map(|entries| *entries -= 1).is_some()
        };
        let stale = self.samples.all.iter().take_while(|(_, (_, sample))| is_stale(sample.arrival.uptime));
        let stored =
            Vec::from_iter(stale.filter(|(_, (_, sample))| is_stored(sample)).map(|(number, _)| *number));
        stored.into_iter().for_each(|number| self.settle(number, now));
    }

    /// Remembers that another replica has changed a key during a pause. Its samples may still be in the sockets.
    pub(in crate::shard::capture) fn note_overtaken(&mut self, key: &ObjectKey, fingerprint: u64) {
        let is_known =
            || self.overtaken.contains_key(key) || self.keys.get(key).is_some_and(|it| !it.held.is_empty());
        if self.overtaken.len() < MAX_EARLY || is_known() {
            self.overtaken.insert(key.clone(), fingerprint);
        }
    }

    /// Releases the samples of the overtaken keys that `is_stale` accepts by their arrival. Returns the keys for which the
    /// last of these differs from the last change.
    pub(in crate::shard::capture) fn release_overtaken(
        &mut self,
        is_stale: impl Fn(Duration) -> bool,
        now: Duration,
    ) -> Vec<ObjectKey> {
        let overtaken = std::mem::take(&mut self.overtaken);
        if overtaken.is_empty() {
            return Vec::new();
        }
        let (mut released, mut differs) = (Vec::new(), BTreeMap::new());
        for (number, (_, sample)) in
            self.samples.all.iter().take_while(|(_, (_, it))| is_stale(it.arrival.uptime))
        {
            // The deletion of an object covers its entries.
            let own = ObjectKey { object: sample.key.object.clone(), entry: None };
            let deletion = overtaken.get(&own).filter(|change| **change == fingerprint(None));
            if let Some(change) = overtaken.get(&sample.key).or(deletion) {
                released.push(*number);
                differs.insert(sample.key.clone(), *change != sample.fingerprint);
            }
        }
        released.into_iter().for_each(|number| self.settle(number, now));
        differs.into_iter().filter_map(|(key, differs)| differs.then_some(key)).collect()
    }

    /// Like [`Backlog::confirm`], for a stored value, whose change may have been seen already.
    pub(in crate::shard::capture) fn confirm_stored(&mut self, stored: AppliedChange, now: Duration) {
        let Some(state) = self.keys.get(&stored.key) else { return };
        let oldest = state.held.front().and_then(|number| self.samples.get(*number));
        if stored.time > state.changed && oldest.is_some_and(|sample| stored.time > sample.arrival.wall) {
            self.confirm(stored, now);
        }
    }
}
