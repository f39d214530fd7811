//! The keys whose value may be outdated, because the order of a sample was unknown.
//!
//! Samples have no identity, and no time that replicas share. Where a replica has to guess whether one precedes a
//! change, it reports the key, unless a further change soon makes the guess irrelevant.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_storage::unpoisoned::Unpoisoned;

use super::backlog::{Number, Taken};
use crate::state::{Change, ObjectView, Step};

/// How long a key may wait for its next change before it is reported.
const GRACE: Duration = Duration::from_secs(3);
/// How long it is reported without one.
const REPORTED: Duration = Duration::from_secs(600);
/// Maximum number of keys that a replica remembers.
const MAX_KEYS: usize = 1024;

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

/// Each key with the uptime of the guess.
#[derive(Debug, Default)]
pub(super) struct Unordered(Mutex<BTreeMap<ObjectKey, Duration>>);

impl Unordered {
    pub(super) fn insert(&self, key: ObjectKey, now: Duration) {
        let mut keys = self.0.lock().unpoisoned();
        if keys.len() < MAX_KEYS {
            keys.insert(key, now);
        }
    }

    /// Forgets the keys that have changed again.
    pub(super) fn apply(&self, changes: &[Change]) {
        let mut keys = self.0.lock().unpoisoned();
        if !keys.is_empty() {
            changes.iter().for_each(|change| _ = keys.remove(&change.key));
        }
    }

    /// Returns the first key to report, and the number of keys.
    pub(super) fn first(&self, now: Duration) -> Option<(ObjectKey, usize)> {
        let mut keys = self.0.lock().unpoisoned();
        keys.retain(|_, guessed| now < *guessed + REPORTED);
        let mut due = keys.iter().filter(|(_, guessed)| now >= **guessed + GRACE);
        Some((due.next()?.0.clone(), 1 + due.count()))
    }
}

/// Returns the samples of a round that are the last of their keys, and whose order `is_unknown`.
pub(super) fn guesses(samples: &[Taken], is_unknown: impl Fn(&Taken) -> bool) -> Vec<(Number, Step)> {
    if !samples.iter().any(&is_unknown) {
        return Vec::new();
    }
    let last = BTreeMap::from_iter(samples.iter().map(|sample| (sample.step.key(), sample)));
    last.into_values().filter(|it| is_unknown(it)).map(|it| (it.number, it.step.clone())).collect()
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
        unordered.insert(key.clone(), Duration::ZERO);
        let reported = [Duration::ZERO, GRACE, REPORTED].map(|now| unordered.first(now));
        assert_eq!(reported, [None, Some((key, 1)), None]);
    }
}
