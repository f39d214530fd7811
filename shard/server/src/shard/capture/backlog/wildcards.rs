//! Orders the samples with wildcards among the others. A key with earlier samples gets its part at once, behind them.
//! Any other key gets it from a page, unless a later sample has arrived for it.

use std::time::Duration;

use super::{Backlog, KeyState, Number, PAGED, URGENT};
use crate::shard::capture::sample::{AppliedChange, HeldSample};
use crate::shard::capture::wildcard::{Page, Wildcard};
use crate::state::Origin;

impl Backlog {
    /// With `is_marked`, the changes of wildcards are known as such, and are not among the early ones.
    pub(in crate::shard::capture) fn add_wildcard(&mut self, wildcard: Wildcard, is_marked: bool) {
        self.samples.last += 1;
        let (number, mut samples) = (self.samples.last, Vec::new());
        let busy = self.keys.iter().filter(|(_, state)| !state.held.is_empty() || !state.early.is_empty());
        for (key, state) in busy.filter(|(key, _)| wildcard.matches(key)) {
            match state.held.back().and_then(|newest| self.samples.all.get(newest)) {
                Some((_, newest)) if newest.value.is_none() => {}
                // The key of a page may still await the pages of earlier wildcards, which this one must not overtake.
                Some((due, _)) if *due == PAGED && wildcard.until.is_none() => {}
                // The change that this sample made elsewhere is not among the early ones, so a page decides.
                None if is_marked || !state.early.contains(&wildcard.fingerprint) => {}
                _ => samples.push(wildcard.sample(key.clone())),
            }
        }
        self.wildcards.push_back((number, wildcard));
        for sample in samples {
            // These samples have no budget of their own, so a key keeps only one of them in a row.
            if let Some(KeyState { held, .. }) = self.keys.get_mut(&sample.key)
                && let Some(&last) = held.back()
                && self.samples.due(last).is_some_and(|due| due != PAGED)
                && self.samples.get(last).is_some_and(HeldSample::is_expanded)
            {
                held.pop_back();
                self.samples.remove(last);
            }
            match self.keys.get_mut(&sample.key).filter(|_| is_marked) {
                Some(state) => state.hold(&mut self.samples, sample.arrival.uptime.max(URGENT), sample),
                None => self.add(sample),
            }
        }
    }

    /// Notes that another replica has written after this commit time.
    pub(in crate::shard::capture) fn limit_wildcards(&mut self, time: u64) {
        for (_, wildcard) in &mut self.wildcards {
            wildcard.until = Some(wildcard.until.map_or(time, |until| until.min(time)));
        }
    }

    /// Notes that another replica has stored this part of a sample with wildcards, so that it is held to its end. A
    /// change of unknown origin counts only if it continues the order of the keys, or equal ones would hold it for ever.
    pub(in crate::shard::capture) fn note_page(&mut self, part: &AppliedChange, now: Duration) {
        let is_origin = |it: &Wildcard| Some(it.fingerprint) == part.fingerprint && it.matches(&part.key);
        if let Some((number, _)) = self.wildcards.iter().rev().find(|(_, wildcard)| is_origin(wildcard))
            && (part.origin == Origin::Wildcard
                || *number != self.paged.0
                || self.paged_key.as_ref() < Some(&part.key))
        {
            (self.paged, self.paged_key) = ((*number, now), Some(part.key.clone()));
        }
    }

    /// Returns whether this replica has stored only some pages of a sample with wildcards.
    pub(in crate::shard::capture) fn has_begun_wildcard(&self) -> bool {
        self.wildcards.front().is_some_and(|(_, first)| first.after.is_some())
    }

    /// Returns whether a sample with wildcards, up to `last`, is not stored for all its keys.
    pub(in crate::shard::capture) fn is_paging(&self, last: Number) -> bool {
        self.first_wildcard() <= last || self.has_page()
    }

    /// Returns the sample whose next page is to be read, if it arrived by `cutoff`. Nothing may be in flight.
    pub(in crate::shard::capture) fn next_wildcard(&self, cutoff: Duration) -> Option<Wildcard> {
        let first = self.wildcards.front().map(|(_, wildcard)| wildcard);
        first.filter(|first| first.arrival.uptime <= cutoff && !self.has_page()).cloned()
    }

    /// Holds a sample for each key of the next page of [`Backlog::next_wildcard`].
    pub(in crate::shard::capture) fn add_page(&mut self, page: Page) {
        for (key, time) in page.keys {
            let state = self.keys.entry(key.clone()).or_default();
            if !state.held.is_empty() {
                continue;
            }
            // The new value would make a later sample with a time limit skip the key, so that is applied too.
            for (at, (number, wildcard)) in self.wildcards.iter().enumerate() {
                let is_reached = wildcard.until.map_or(at == 0, |until| time <= until);
                if is_reached && state.newest <= *number && (at == 0 || wildcard.matches(&key)) {
                    state.held.push_back(self.samples.insert(PAGED, wildcard.sample(key.clone())));
                    if wildcard.value.is_none() {
                        break;
                    }
                }
            }
        }
        match self.wildcards.front_mut() {
            Some((number, first)) if page.next.is_some() => {
                (first.after, self.paged) = (page.next, (*number, self.used));
            }
            _ => drop(self.wildcards.pop_front()),
        }
    }

    fn has_page(&self) -> bool {
        self.samples.waiting.first().is_some_and(|(due, _)| *due == PAGED)
    }
}
