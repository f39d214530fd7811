//! The samples that a replica has received but does not know to be stored. Uses no clock and no I/O.

mod changes;
mod unmarked;
mod unmatched;
mod wildcards;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use odgm_shard_protocol::object::ObjectKey;

use self::unmarked::Unmarked;
use self::unmatched::Unmatched;
use super::overtaken::RecentCommands;
use super::sample::{DropReason, HOLD, HeldSample};
use super::wildcard::Wildcard;
use crate::planted::{Bug, planted};
use crate::state::Step;

/// Maximum number of keys whose `every` interval is tracked. The samples of further keys are not delayed.
const MAX_KEYS: usize = 1 << 18;
/// A key that has skipped this many samples takes any change for one of them.
const MAX_THINNED: usize = 16;
/// The delay of a sample that equals a change other than the last one. If it is only late, the next sample follows.
const DOUBT: Duration = Duration::from_secs(1);
/// A backlog that remembers anything is swept every second, so a longer gap between its uses is a pause of the process.
const LONGEST_GAP: Duration = Duration::from_secs(2);
/// When the keys of a page are due, and then the samples that a command waits for: before all others.
const PAGED: Duration = Duration::ZERO;
const URGENT: Duration = Duration::from_nanos(1);

/// The position of a sample in the order of arrival, starting at 1.
pub(super) type Number = u64;

/// A sample in flight.
#[derive(Debug, Clone)]
pub(super) struct Taken {
    pub(super) number: Number,
    pub(super) step: Step,
    /// See [`HeldSample::is_expanded`].
    pub(super) is_expanded: bool,
    /// See [`HeldSample::dropped`].
    pub(super) dropped: Option<DropReason>,
    /// The uptime of its arrival.
    pub(super) arrived: Duration,
    /// Whether it may precede the last change of its key.
    pub(super) is_unordered: bool,
    /// Whether it may precede a command on an unreachable replica, which its later stamp would replace.
    pub(super) may_hide_command: bool,
    /// The uptime of a recent command on its key, which has overtaken it if a node has stalled.
    pub(super) command: Option<Duration>,
}

#[derive(Debug, Default)]
pub(super) struct Backlog {
    samples: Samples,
    keys: BTreeMap<ObjectKey, KeyState>,
    wildcards: VecDeque<(Number, Wildcard)>,
    /// The sample with wildcards that a replica last worked on, and when. It and the later ones are still needed.
    paged: (Number, Duration),
    /// The key that this work had reached.
    paged_key: Option<ObjectKey>,
    unmatched: Unmatched,
    pub(super) unmarked: Unmarked,
    /// The commands that this replica has received while it served.
    pub(super) commands: RecentCommands,
    /// How many entries of a series with each fingerprint and key were merged after a pause, and matched no sample.
    missed: BTreeMap<(u64, ObjectKey), usize>,
    /// The fingerprint of the last change of each other key that was merged after a pause.
    overtaken: BTreeMap<ObjectKey, u64>,
    /// Since when this replica has been serving. It orders the samples that arrive from then on.
    pub(super) serving_since: Option<Duration>,
    /// An upper bound on the number of fingerprints that the keys remember.
    early: usize,
    /// The latest time that the backlog was given.
    used: Duration,
    /// The last argument of [`Backlog::skip`].
    skipped: Option<Duration>,
}

#[derive(Debug, Default)]
struct Samples {
    /// Each sample, and when it may be written. Within a key, that time never decreases.
    all: BTreeMap<Number, (Duration, HeldSample)>,
    /// The samples that are not in flight.
    waiting: BTreeSet<(Duration, Number)>,
    last: Number,
}

#[derive(Debug, Default)]
struct KeyState {
    /// The held samples, oldest first.
    held: VecDeque<Number>,
    /// The sample that arrived last, which supersedes all earlier wildcards.
    newest: Number,
    /// The fingerprints of the changes that wait for their samples, oldest first.
    early: VecDeque<u64>,
    /// The fingerprints of the samples that commands superseded. Their changes follow if the clock misled.
    superseded: VecDeque<u64>,
    /// The times of the last entries of a series that matched a sample. A repartition can copy an entry twice.
    matched: VecDeque<u64>,
    /// The times and fingerprints of the entries of a series that wait for their samples, oldest first.
    early_entries: VecDeque<(u64, u64)>,
    /// When these lists are forgotten.
    early_until: Duration,
    /// The last sample that was held although it equals an early change.
    doubted: Number,
    /// Whether the last change is the last of `early`.
    is_last_early: bool,
    /// The commit time of the last change seen.
    changed: u64,
    /// The fingerprints of the samples that `every` has skipped for the held one, up to [`MAX_THINNED`].
    thinned: Vec<u64>,
    /// The end of the current `every` interval.
    quiet_until: Duration,
}

impl Samples {
    fn insert(&mut self, due: Duration, sample: HeldSample) -> Number {
        self.last += 1;
        self.waiting.insert((due, self.last));
        self.all.insert(self.last, (due, sample));
        self.last
    }

    fn get(&self, number: Number) -> Option<&HeldSample> {
        self.all.get(&number).map(|(_, sample)| sample)
    }

    /// Returns when a sample is due, unless it is in flight.
    fn due(&self, number: Number) -> Option<Duration> {
        self.all.get(&number).map(|(due, _)| *due).filter(|due| self.waiting.contains(&(*due, number)))
    }

    /// Makes a sample due at `latest` or earlier.
    fn advance(&mut self, number: Number, latest: Duration) {
        if let Some((due, _)) = self.all.get_mut(&number).filter(|(due, _)| *due > latest)
            && self.waiting.remove(&(std::mem::replace(due, latest), number))
        {
            self.waiting.insert((latest, number));
        }
    }

    fn remove(&mut self, number: Number) -> Option<HeldSample> {
        let (due, sample) = self.all.remove(&number)?;
        self.waiting.remove(&(due, number));
        Some(sample)
    }
}

impl KeyState {
    /// Appends a sample, in place of those that would be written after it or that `every` skips.
    fn hold(&mut self, samples: &mut Samples, mut due: Duration, sample: HeldSample) {
        let is_thinned = sample.every.is_some();
        if self.held.is_empty() {
            self.thinned.clear();
        }
        let is_replaced = move |older: Duration| is_thinned || older > due;
        while let Some(&older) =
            self.held.back().filter(|older| samples.due(**older).is_some_and(is_replaced))
        {
            // A key that is published faster than the backlog is written must not lose its place each time.
            due = due.min(samples.due(older).unwrap_or(due));
            self.held.pop_back();
            let skipped = samples.remove(older).filter(|_| is_thinned && self.thinned.len() < MAX_THINNED);
            self.thinned.extend(skipped.map(|it| it.fingerprint));
        }
        self.held.push_back(samples.insert(due, sample));
        self.newest = samples.last;
    }

    fn expire(&mut self, now: Duration) {
        if now > self.early_until {
            self.early.clear();
            self.superseded.clear();
            self.matched.clear();
            self.early_entries.clear();
        }
    }

    fn is_needed(&self, now: Duration, first_wildcard: Number) -> bool {
        !self.held.is_empty()
            || !self.early.is_empty()
            || !self.superseded.is_empty()
            || !self.matched.is_empty()
            || !self.early_entries.is_empty()
            || self.quiet_until > now
            || self.newest > first_wildcard
    }
}

/// Returns the states that a command on `keys` concerns. A command on an object's own value concerns its entries too.
fn concerned<'a>(
    states: &'a BTreeMap<ObjectKey, KeyState>,
    keys: &'a [ObjectKey],
) -> impl Iterator<Item = &'a KeyState> {
    let of_key = |key: &'a ObjectKey| {
        states.range(key..).take_while(move |(other, _)| {
            *other == key || (key.entry.is_none() && other.object == key.object)
        })
    };
    keys.iter().flat_map(of_key).map(|(_, state)| state)
}

impl Backlog {
    /// Returns whether nothing is held or remembered.
    pub(super) fn is_idle(&self) -> bool {
        self.keys.is_empty()
            && self.wildcards.is_empty()
            && self.missed.is_empty()
            && self.overtaken.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.samples.all.len() + self.wildcards.len()
    }

    pub(super) fn last_number(&self) -> Number {
        self.samples.last
    }

    /// Returns when the next sample may be written.
    pub(super) fn next_due(&self) -> Option<Duration> {
        self.wildcards.front().map(|_| PAGED).or_else(|| self.samples.waiting.first().map(|(due, _)| *due))
    }

    /// Returns the keys that have held samples, and the log time at which the oldest arrived.
    pub(super) fn held_keys(&self) -> (Vec<ObjectKey>, u64) {
        let keys = self.keys.iter().filter(|(_, state)| !state.held.is_empty()).map(|(key, _)| key.clone());
        (keys.collect(), self.samples.all.values().next().map_or(u64::MAX, |(_, oldest)| oldest.arrival.wall))
    }

    /// Holds a sample, unless its change was already applied. Samples must be added in the order of arrival.
    pub(super) fn add(&mut self, sample: HeldSample) {
        self.skip_pause(sample.arrival.uptime);
        self.unmatched.advance(sample.arrival.uptime);
        let (now, samples) = (sample.arrival.uptime.max(URGENT), &mut self.samples);
        let state = self.keys.entry(sample.key.clone()).or_default();
        let mut due =
            if sample.every.is_some() && sample.value.is_some() { now.max(state.quiet_until) } else { now };
        state.newest = samples.last + 1;
        state.expire(now);
        if self.serving_since.is_none() && state.take_early_entry(&sample) {
            return;
        }
        match state.early.iter().position(|early| *early == sample.fingerprint) {
            Some(at) => {
                state.early.drain(..=at);
                state.held.drain(..).for_each(|older| drop(samples.remove(older)));
                if state.early.is_empty() && state.is_last_early {
                    self.unmatched.remove(&sample.key);
                }
                if state.early.is_empty() || planted(Bug::SampleMatchesCommand) {
                    return;
                }
                (due, state.doubted) = (due.max(now + DOUBT), state.newest);
            }
            None => state.early.clear(),
        }
        state.hold(samples, due, sample);
    }

    /// Drops the oldest sample of a key that is not in flight, in favor of a newer one. Returns when it was due.
    pub(super) fn drop_oldest(&mut self, key: &ObjectKey) -> Option<Duration> {
        let held = &mut self.keys.get_mut(key)?.held;
        let at = held.partition_point(|number| self.samples.due(*number).is_none());
        let number = held.remove(at)?;
        let due = self.samples.due(number);
        self.samples.remove(number).and(due)
    }

    /// Gives the place of a dropped sample to the next one of its key.
    pub(super) fn keep_place(&mut self, key: &ObjectKey, due: Duration) {
        let Some(KeyState { held, .. }) = self.keys.get(key) else { return };
        if let Some(&next) = held.get(held.partition_point(|number| self.samples.due(*number).is_none())) {
            self.samples.advance(next, due);
        }
    }

    /// Makes the samples that a command concerns due at once, except those in doubt.
    pub(super) fn expedite(&mut self, keys: &[ObjectKey]) {
        for state in concerned(&self.keys, keys).filter(|state| state.early.is_empty()) {
            state.held.iter().for_each(|number| self.samples.advance(*number, URGENT));
        }
    }

    /// Returns the last of the held puts that `every` may delay.
    pub(super) fn last_delayed(&self) -> Option<(Number, Step)> {
        let mut held = self.samples.all.iter().rev().map(|(number, (_, sample))| (*number, sample));
        let (number, sample) = held.find(|(_, it)| it.every.is_some() && it.value.is_some())?;
        Some((number, sample.step()))
    }

    /// Returns whether this sample or an earlier one is still held.
    pub(super) fn holds_up_to(&self, last: Number) -> bool {
        self.samples.all.range(..=last).next().is_some()
    }

    /// Makes all samples due at once.
    pub(super) fn expedite_all(&mut self) {
        self.keys
            .values()
            .flat_map(|state| &state.held)
            .for_each(|number| self.samples.advance(*number, URGENT));
    }

    /// Returns whether a command that arrived after sample `last` must wait.
    pub(super) fn delays(&self, keys: &[ObjectKey], last: Number) -> bool {
        let is_earlier = |number: &Number| {
            *number <= last || self.samples.all.get(number).is_some_and(|(due, _)| *due == PAGED)
        };
        concerned(&self.keys, keys).any(|state| state.held.front().is_some_and(is_earlier))
            || self.wildcards.iter().any(|(number, wildcard)| *number <= last && wildcard.concerns(keys))
    }

    /// Returns the first samples that are due at `until`, in order, while `fits` accepts them. They are in flight until
    /// [`Backlog::settle`] or [`Backlog::retry`].
    pub(super) fn take_due(
        &mut self,
        until: Duration,
        now: Duration,
        mut fits: impl FnMut(&HeldSample) -> bool,
    ) -> Vec<Taken> {
        let due = self.samples.waiting.range(..=(until, Number::MAX)).copied();
        let places = due.take_while(|(_, number)| self.samples.get(*number).is_some_and(&mut fits)).collect();
        self.take(places, now)
    }

    /// Like [`Backlog::take_due`], for the keys whose newest sample should have been proposed before `cutoff`. No sample
    /// of a series replaces another, so each counts by itself.
    pub(super) fn take_overdue(&mut self, cutoff: Duration, now: Duration) -> Vec<Taken> {
        let newest = |number| match self.samples.get(number)? {
            sample if sample.time.is_some() => Some(sample),
            sample => self.samples.get(*self.keys.get(&sample.key)?.held.back()?),
        };
        let due = self.samples.waiting.range(..=(cutoff, Number::MAX)).copied();
        let places = due
            .filter(|(_, number)| newest(*number).is_some_and(|sample| sample.due_by() <= cutoff))
            .collect();
        self.take(places, now)
    }

    fn take(&mut self, places: Vec<(Duration, Number)>, now: Duration) -> Vec<Taken> {
        let is_tracked = self.keys.len() <= MAX_KEYS;
        let take = |(due, number)| {
            self.samples.waiting.remove(&(due, number));
            let sample = self.samples.get(number)?;
            let state = self.keys.get_mut(&sample.key)?;
            state.early.clear();
            if let Some(every) = sample.every.filter(|_| is_tracked && sample.value.is_some()) {
                state.quiet_until = now + every;
            }
            let arrived = sample.arrival.uptime;
            let is_inherited = self.serving_since.is_none_or(|since| arrived <= since);
            // A wildcard changes no key that has no value yet.
            let fingerprint = (!sample.is_expanded()).then_some(sample.fingerprint);
            let is_unmatched = || self.unmatched.contains(&sample.key, fingerprint);
            let is_careful = !planted(Bug::TrustUnmarkedChanges);
            let may_be_stored = || is_careful && self.unmarked.may_cover(sample);
            // The commands of the predecessor count as if they had come at its end.
            let of_predecessor =
                || self.serving_since.filter(|since| *since + HOLD >= arrived && is_unmatched());
            let command = self.commands.last(&sample.key, arrived).or_else(of_predecessor);
            Some(Taken {
                arrived,
                command,
                is_unordered: sample.is_unordered
                    || sample.sent.zip(command).is_some_and(|(sent, command)| sent <= command)
                    || (is_inherited && (is_unmatched() || may_be_stored())),
                may_hide_command: is_careful && self.unmarked.may_have_missed(arrived),
                number,
                step: sample.step(),
                is_expanded: sample.is_expanded(),
                dropped: sample.dropped,
            })
        };
        places.into_iter().filter_map(take).collect()
    }

    /// Returns the key of a sample and its time in a series, unless a later sample of that key is in flight too.
    pub(super) fn key_if_last(&self, number: Number) -> Option<(ObjectKey, Option<u64>)> {
        let HeldSample { key, time, .. } = self.samples.get(number).filter(|sample| !sample.is_expanded())?;
        let held = &self.keys.get(key)?.held;
        let next = held.get(held.partition_point(|other| *other <= number));
        next.is_none_or(|next| self.samples.due(*next).is_some()).then(|| (key.clone(), *time))
    }

    /// Releases a sample that was stored or rejected.
    pub(super) fn settle(&mut self, number: Number, now: Duration) {
        let (Some(sample), first_wildcard) = (self.samples.remove(number), self.first_wildcard()) else {
            return;
        };
        let Some(state) = self.keys.get_mut(&sample.key) else { return };
        if let Ok(at) = state.held.binary_search(&number) {
            state.held.remove(at);
        }
        if !state.is_needed(now, first_wildcard) {
            self.keys.remove(&sample.key);
        }
    }

    /// Lets a sample be taken again.
    pub(super) fn retry(&mut self, number: Number) {
        self.samples.waiting.extend(self.samples.all.get(&number).map(|(due, _)| (*due, number)));
    }

    /// Gives up the samples that arrived before a snapshot was installed. It may contain them and later commands.
    pub(super) fn skip(&mut self, installed: Option<Duration>) {
        if let Some(at) = installed.filter(|_| installed > self.skipped) {
            self.skipped = installed;
            self.retain(at, |arrived, _| arrived > at);
        }
    }

    /// Gives up the samples that have been in doubt for their whole delay. Call it while another replica serves, which
    /// would have stored a new sample by then. So they were late, and the samples after them were lost.
    pub(super) fn drop_doubted(&mut self, now: Duration) {
        for state in self.keys.values_mut() {
            let is_due = self.samples.due(state.doubted).is_some_and(|due| due <= now);
            if is_due && self.samples.get(state.doubted).is_some_and(|sample| sample.due_by() <= now) {
                state.held.retain(|number| *number != state.doubted);
                self.samples.remove(state.doubted);
            }
        }
    }

    /// Lets the changes wait for their samples beyond a pause of this process, in which those stayed in its sockets.
    fn skip_pause(&mut self, now: Duration) {
        let gap = now.saturating_sub(self.used);
        self.used = self.used.max(now);
        if gap > LONGEST_GAP {
            self.keys
                .values_mut()
                .for_each(|state| state.early_until = state.early_until.saturating_add(gap));
        }
    }

    /// Returns the number of puts that [`Backlog::sweep`] is about to give up. Unlike a delete or a wildcard, a put always
    /// makes a change when it is stored.
    pub(super) fn expired_puts(&self, now: Duration, hold: Duration) -> usize {
        let puts = self.samples.all.values().filter(|(_, it)| it.value.is_some() && !it.is_expanded());
        puts.filter(|(_, put)| now.saturating_sub(put.due_by()) >= hold).count()
    }

    /// Forgets what is too old. Returns the number of samples that were given up, `hold` after they were due.
    pub(super) fn sweep(&mut self, now: Duration, hold: Duration) -> usize {
        self.retain(now, |_, due| now.saturating_sub(due) < hold)
    }

    /// Keeps the samples in flight, and those that `keeps` accepts by when they arrived and were due. Returns the
    /// number of the others.
    fn retain(&mut self, now: Duration, keeps: impl Fn(Duration, Duration) -> bool) -> usize {
        self.skip_pause(now);
        self.unmatched.advance(now);
        let before = self.len();
        let (first_needed, paged) = self.paged;
        self.wildcards.retain(|(number, Wildcard { arrival, .. })| {
            keeps(
                arrival.uptime,
                if *number >= first_needed { arrival.uptime.max(paged) } else { arrival.uptime },
            )
        });
        let (first_wildcard, Samples { all, waiting, .. }) = (self.first_wildcard(), &mut self.samples);
        all.retain(|number, (due, sample)| {
            keeps(sample.arrival.uptime, sample.due_by()) || !waiting.remove(&(*due, *number))
        });
        self.early = 0;
        self.keys.retain(|_, state| {
            state.held.retain(|number| all.contains_key(number));
            state.expire(now);
            self.early += state.early.len() + state.superseded.len() + state.early_entries.len();
            state.is_needed(now, first_wildcard)
        });
        before - self.len()
    }

    fn first_wildcard(&self) -> Number {
        self.wildcards.front().map_or(Number::MAX, |(number, _)| *number)
    }
}

#[cfg(test)]
mod tests;
