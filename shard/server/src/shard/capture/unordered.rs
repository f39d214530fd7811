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
/// How long it is reported without one, once all divergent replicas are reachable. Only then may a value replace theirs.
const REPORTED: Duration = Duration::from_secs(600);
/// Maximum number of keys that a replica remembers.
const MAX_KEYS: usize = 1 << 14;
/// How long a replica that is reachable again may still be serving, because it has not noticed that yet.
const REJOINING: Duration = Duration::from_secs(3);
/// A sample that has waited for less counts as written when it arrived.
const SHORTEST_WAIT: Duration = Duration::from_millis(250);

/// The keys of a collection on one node whose values may be outdated.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnorderedKeys {
    /// The collection.
    pub collection: CollectionName,
    /// The own name of one of the keys.
    pub key: String,
    /// The number of keys, up to 16,384 for each partition.
    pub keys: usize,
}

/// A sample that may have replaced a later command. All times are uptimes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Suspect {
    /// When a recent command on its key arrived here.
    command: Option<Duration>,
    /// When the sample arrived.
    sample: Duration,
    /// See [`late_stamp`].
    stamped: Option<Duration>,
}

impl Suspect {
    fn written(self) -> Duration {
        self.stamped.unwrap_or(self.sample)
    }
}

/// Why a sample may have replaced a newer value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Doubt {
    /// Its order is unknown.
    Guess,
    /// Its order is unknown if a node turns out to have stalled, or a replica to have been unreachable.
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
            // The samples that `every` delays must leave space for those that follow a command.
            Doubt::Suspect(suspect) if self.suspects.len() < suspect.command.map_or(1, |_| 2) * MAX_KEYS => {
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

    /// Turns a suspect into a guess if a stall `may_reorder` its command and its sample, or if it has a late stamp and a
    /// replica was `cut_off` around or after its arrival. Forgets the others once every stall and split of their time must be known.
    pub(super) fn judge_suspects(
        &self,
        now: Duration,
        cut_off: Option<Duration>,
        may_reorder: impl Fn(Duration, Duration) -> bool,
    ) {
        let is_guess = |it: &Suspect| {
            it.command.is_some_and(|command| may_reorder(command, it.sample))
                || (it.stamped.is_some() && cut_off.is_some_and(|until| until + REJOINING >= it.sample))
        };
        let keys = &mut *self.0.lock().unpoisoned();
        for (key, suspect) in Vec::from_iter(keys.suspects.extract_if(.., |_, it| is_guess(it))) {
            keys.insert(key, Doubt::Guess, suspect.written());
        }
        keys.suspects.retain(|_, suspect| now < suspect.written() + GRACE);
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

    /// Returns the first key to report, and the number of keys. `cut_off` is when a replica was last unreachable.
    pub(super) fn first(&self, now: Duration, cut_off: Option<Duration>) -> Option<(ObjectKey, usize)> {
        let keys = &mut self.0.lock().unpoisoned().guessed;
        keys.retain(|_, guessed| now < cut_off.unwrap_or_default().max(*guessed) + REPORTED);
        let mut due = keys.iter().filter(|(_, guessed)| now >= **guessed + GRACE);
        Some((due.next()?.0.clone(), 1 + due.count()))
    }
}

/// Returns the uptime at which a divergent replica has `stamped` a sample, if that was long after its arrival. The sample
/// then wins over the commands that the other side of a split has received meanwhile.
pub(super) fn late_stamp(sample: &Taken, stamped: Option<Duration>) -> Option<Duration> {
    stamped.filter(|stamped| *stamped >= sample.arrived + SHORTEST_WAIT)
}

/// Returns the samples of a round that are the last of their keys, if their order `is_unknown`, they follow a command, or
/// they get a [`late_stamp`].
pub(super) fn doubts(
    samples: &[Taken],
    stamped: Option<Duration>,
    is_unknown: impl Fn(&Taken) -> bool,
) -> Vec<(Taken, Doubt)> {
    let doubt = |it: &Taken| match (it.command.filter(|at| *at <= it.arrived), late_stamp(it, stamped)) {
        _ if is_unknown(it) => Some(Doubt::Guess),
        (None, None) => None,
        (command, stamped) => Some(Doubt::Suspect(Suspect { command, sample: it.arrived, stamped })),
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
        let reported = [Duration::ZERO, GRACE, REPORTED].map(|now| unordered.first(now, None));
        assert_eq!(reported, [None, Some((key, 1)), None]);
    }

    #[test]
    fn a_report_outlasts_a_split() {
        let (unordered, healed) = (Unordered::default(), 5 * REPORTED);
        unordered.insert("door".parse().unwrap(), Doubt::Guess, Duration::ZERO);
        let is_reported = |now| unordered.first(now, Some(healed)).is_some();
        assert_eq!([healed, healed + GRACE, healed + REPORTED].map(is_reported), [true, true, false]);
    }

    #[test]
    fn a_late_stamp_is_reported_only_if_a_replica_was_unreachable_while_the_sample_waited() {
        let at = Duration::from_secs;
        let suspect = Doubt::Suspect(Suspect { command: None, sample: at(10), stamped: Some(at(70)) });
        // A split that has just begun is noticed only after the sample was written.
        for (cut_off, is_reported) in [(6, false), (8, true), (11, true), (72, true), (74, false)] {
            let unordered = Unordered::default();
            unordered.insert("door".parse().unwrap(), suspect, at(70));
            for now in 70..80 {
                unordered.judge_suspects(at(now), (cut_off <= now).then(|| at(cut_off)), |_, _| true);
            }
            assert_eq!(unordered.first(at(80), None).is_some(), is_reported, "{cut_off}");
        }
    }

    #[test]
    fn a_suspect_is_reported_only_if_a_stall_becomes_known_in_time() {
        let suspect =
            Doubt::Suspect(Suspect { command: Some(Duration::ZERO), sample: Duration::ZERO, stamped: None });
        for (judged, is_reported) in [(GRACE / 2, true), (GRACE, false)] {
            let unordered = Unordered::default();
            unordered.insert("door".parse().unwrap(), suspect, Duration::ZERO);
            unordered.judge_suspects(judged, None, |_, _| false);
            assert_eq!(unordered.first(GRACE, None), None);
            unordered.judge_suspects(GRACE, None, |_, _| true);
            assert_eq!(
                (unordered.first(GRACE, None).is_some(), unordered.has_suspects()),
                (is_reported, false)
            );
        }
    }
}
