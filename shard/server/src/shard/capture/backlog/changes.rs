//! Matches applied changes with held samples.
//!
//! Samples carry no id, so a change confirms the oldest held sample of its key that has the same value, and
//! supersedes the samples before it. Any other change supersedes the samples that arrived before its commit time.
//! Unless a command made it, it is remembered for a short time in case its sample follows.
//!
//! A sample without wildcards makes exactly one change, so this match needs no clock while none is dropped. Replicas
//! disagree on the keys that a wildcard changes. Where the origin of a change is known, the two kinds are therefore
//! never matched with each other.

use std::time::Duration;

use odgm_shard_protocol::object::ObjectKey;

use super::{Backlog, KeyState, Number, Samples};
use crate::ntp::ntp64_ms;
use crate::shard::capture::sample::{AppliedChange, HeldSample};
use crate::shard::capture::wildcard::Wildcard;
use crate::state::Origin;

/// How long a change waits for its sample.
const EARLY: Duration = Duration::from_secs(5);
/// Maximum number of fingerprints that the keys remember.
const MAX_EARLY: usize = 1 << 16;
/// Number of the oldest samples of a key among which that of an entry is searched.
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
        let may_be_delayed = change.fingerprint.is_some() && !change.is_delete;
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
            self.unmatched.insert(&change.key, change.fingerprint, now);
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
        for &number in state.held.iter().take(SEARCHED_SAMPLES) {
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

    /// Releases the samples of a key that `is_stale` accepts by their arrival, because they may have waited since before
    /// a change. Returns the fingerprint of the last one.
    pub(in crate::shard::capture) fn release_stale(
        &mut self,
        key: &ObjectKey,
        is_stale: impl Fn(Duration) -> bool,
    ) -> Option<u64> {
        let (held, mut last) = (&mut self.keys.get_mut(key)?.held, None);
        while let Some(&oldest) = held.front()
            && self.samples.due(oldest).is_some()
            && self.samples.get(oldest).is_some_and(|sample| is_stale(sample.arrival.uptime))
        {
            held.pop_front();
            last = self.samples.remove(oldest).map(|sample| sample.fingerprint);
        }
        last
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
