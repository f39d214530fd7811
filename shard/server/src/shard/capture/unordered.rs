//! The keys whose value may be outdated, because the order of a sample was unknown.
//!
//! Samples have no identity, and no time that replicas share. Where a replica has to guess whether one precedes a
//! change, it reports the key, unless a further change soon makes the guess irrelevant.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_storage::unpoisoned::Unpoisoned;

use super::backlog::Taken;
use crate::state::{Change, ObjectView, Step};

/// How long a key may wait for its next change before it is reported.
const GRACE: Duration = Duration::from_secs(3);
/// How long it is reported without one.
const REPORTED: Duration = Duration::from_secs(600);
/// Maximum number of keys that a replica remembers.
const MAX_KEYS: usize = 1024;
const MAX_SUSPECTS: usize = 1 << 14;

/// The keys of a collection on one node whose values may be outdated.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnorderedKeys {
    /// The collection.
    pub collection: CollectionName,
    /// The own name of one of the keys.
    pub key: String,
    /// The number of keys, up to 1,024 for each partition.
    pub keys: usize,
}

/// A sample that has replaced a recent command, with the uptimes of their arrival.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Suspect {
    pub(super) command: Duration,
    pub(super) sample: Duration,
}

/// Why a sample may have replaced a newer value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Doubt {
    /// Its order is unknown.
    Guess,
    /// Its order is unknown if a node turns out to have stalled.
    Suspect(Suspect),
}

#[derive(Debug, Default)]
pub(super) struct Unordered(Mutex<Keys>);

#[derive(Debug, Default)]
struct Keys {
    /// Each key with the uptime of the guess.
    guessed: BTreeMap<ObjectKey, Duration>,
    suspects: BTreeMap<ObjectKey, Suspect>,
}

impl Keys {
    fn insert(&mut self, key: ObjectKey, doubt: Doubt, now: Duration) {
        match doubt {
            Doubt::Guess if self.guessed.len() < MAX_KEYS => _ = self.guessed.insert(key, now),
            Doubt::Suspect(suspect) if self.suspects.len() < MAX_SUSPECTS => {
                _ = self.suspects.insert(key, suspect)
            }
            Doubt::Guess | Doubt::Suspect(_) => {}
        }
    }
}

impl Unordered {
    pub(super) fn insert(&self, key: ObjectKey, doubt: Doubt, now: Duration) {
        self.0.lock().unpoisoned().insert(key, doubt, now);
    }

    pub(super) fn contains(&self, key: &ObjectKey) -> bool {
        let keys = self.0.lock().unpoisoned();
        keys.guessed.contains_key(key) || keys.suspects.contains_key(key)
    }

    pub(super) fn has_suspects(&self) -> bool {
        !self.0.lock().unpoisoned().suspects.is_empty()
    }

    /// Turns the suspects that `was_stalled` accepts into guesses, and forgets the others once every stall of their time
    /// must be known.
    pub(super) fn judge_suspects(&self, now: Duration, was_stalled: impl Fn(Suspect) -> bool) {
        let keys = &mut *self.0.lock().unpoisoned();
        for (key, suspect) in Vec::from_iter(keys.suspects.extract_if(.., |_, it| was_stalled(*it))) {
            keys.insert(key, Doubt::Guess, suspect.sample);
        }
        keys.suspects.retain(|_, suspect| now < suspect.sample + GRACE);
    }

    /// Forgets the keys that have changed again.
    pub(super) fn apply(&self, changes: &[Change]) {
        let Keys { guessed, suspects } = &mut *self.0.lock().unpoisoned();
        if !guessed.is_empty() || !suspects.is_empty() {
            for Change { key, .. } in changes {
                guessed.remove(key);
                suspects.remove(key);
            }
        }
    }

    /// Returns the first key to report, and the number of keys.
    pub(super) fn first(&self, now: Duration) -> Option<(ObjectKey, usize)> {
        let keys = &mut self.0.lock().unpoisoned().guessed;
        keys.retain(|_, guessed| now < *guessed + REPORTED);
        let mut due = keys.iter().filter(|(_, guessed)| now >= **guessed + GRACE);
        Some((due.next()?.0.clone(), 1 + due.count()))
    }
}

/// Returns the samples of a round that are the last of their keys, if their order `is_unknown` or they follow a command.
pub(super) fn doubts(samples: &[Taken], is_unknown: impl Fn(&Taken) -> bool) -> Vec<(Taken, Doubt)> {
    let doubt = |it: &Taken| match it.command {
        _ if is_unknown(it) => Some(Doubt::Guess),
        Some(command) if command <= it.arrived => {
            Some(Doubt::Suspect(Suspect { command, sample: it.arrived }))
        }
        _ => None,
    };
    if !samples.iter().any(|it| doubt(it).is_some()) {
        return Vec::new();
    }
    let last = BTreeMap::from_iter(samples.iter().map(|sample| (sample.step.key(), sample)));
    last.into_values().filter_map(|it| doubt(it).map(|doubt| (it.clone(), doubt))).collect()
}

/// Returns whether a sample would replace the stored state by another. Blocks on disk I/O.
pub(super) fn differs(view: &ObjectView, sample: &Step) -> bool {
    let value = if let Step::Put { value, .. } = sample { Some(value) } else { None };
    !view.get(sample.key()).is_ok_and(|stored| stored.as_ref().map(|record| &record.value) == value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_reported_after_a_grace_period_and_not_for_ever() {
        let (unordered, key) = (Unordered::default(), "door".parse::<ObjectKey>().unwrap());
        unordered.insert(key.clone(), Doubt::Guess, Duration::ZERO);
        let reported = [Duration::ZERO, GRACE, REPORTED].map(|now| unordered.first(now));
        assert_eq!(reported, [None, Some((key, 1)), None]);
    }

    #[test]
    fn a_suspect_is_reported_only_if_a_stall_becomes_known_in_time() {
        let suspect = Doubt::Suspect(Suspect { command: Duration::ZERO, sample: Duration::ZERO });
        for (judged, is_reported) in [(GRACE / 2, true), (GRACE, false)] {
            let unordered = Unordered::default();
            unordered.insert("door".parse().unwrap(), suspect, Duration::ZERO);
            unordered.judge_suspects(judged, |_| false);
            assert_eq!(unordered.first(GRACE), None);
            unordered.judge_suspects(GRACE, |_| true);
            assert_eq!((unordered.first(GRACE).is_some(), unordered.has_suspects()), (is_reported, false));
        }
    }
}
