//! The keys whose value may be outdated, because the order of a sample was unknown.
//!
//! Samples have no identity, and no time that replicas share. Where a replica has to guess whether one precedes a
//! change, it reports the key, unless a further change soon makes the guess irrelevant.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use odgm_shard_protocol::object::ObjectKey;
use odgm_storage::unpoisoned::Unpoisoned;

use super::backlog::Taken;
use crate::state::{Change, ChangeKind, ObjectView, Step};

/// How long a key may wait for its next change before it is reported.
const GRACE: Duration = Duration::from_secs(3);
/// How long it is reported without one, once all divergent replicas are reachable. Only then may a value replace theirs.
pub(super) const REPORTED: Duration = Duration::from_secs(600);
/// Maximum number of keys that a replica remembers.
const MAX_KEYS: usize = 1 << 14;
/// How much earlier than expected a key may expire, because its TTL began before it was doubted.
const EXPIRY_ERROR: Duration = Duration::from_secs(1);
/// A sample that has waited for less counts as written when it arrived.
const SHORTEST_WAIT: Duration = Duration::from_millis(250);

/// A sample that may have replaced a later command. All times are uptimes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Suspect {
    /// When a recent command on its key arrived here.
    command: Option<Duration>,
    /// When the sample arrived.
    sample: Duration,
    /// When a divergent replica wrote it. It then wins over what the other side of a split has written before.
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
            // The samples of a divergent replica must leave space for those that follow a command.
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
        keys.guessed.contains_key(key) || keys.suspects.get(key).is_some_and(|it| it.command.is_some())
    }

    pub(super) fn has_suspects(&self) -> bool {
        !self.0.lock().unpoisoned().suspects.is_empty()
    }

    /// Turns a suspect into a guess if a stall `may_reorder` its command and its sample, or if a replica was `cut_off`
    /// since its arrival, and it has waited here or a stall `may_have_delayed` it. Forgets the others once every stall and
    /// split of their time must be known.
    pub(super) fn judge_suspects(
        &self,
        now: Duration,
        cut_off: Option<Duration>,
        may_reorder: impl Fn(Duration, Duration) -> bool,
        may_have_delayed: impl Fn(Duration) -> bool,
    ) {
        let is_guess = |it: &Suspect| {
            let is_late = |stamped| has_waited(it.sample, stamped) || may_have_delayed(it.sample);
            it.command.is_some_and(|command| may_reorder(command, it.sample))
                || (cut_off >= Some(it.sample) && it.stamped.is_some_and(is_late))
        };
        let keys = &mut *self.0.lock().unpoisoned();
        for (key, suspect) in Vec::from_iter(keys.suspects.extract_if(.., |_, it| is_guess(it))) {
            keys.insert(key, Doubt::Guess, suspect.written());
        }
        keys.suspects.retain(|_, suspect| now < suspect.written() + GRACE);
    }

    /// Forgets the keys that were written again. The end of a sample's `ttl` restores no command, and does not count.
    pub(super) fn apply(
        &self,
        changes: &[Change],
        ttl: impl Fn(&ObjectKey) -> Option<Duration>,
        now: Duration,
    ) {
        let Keys { guessed, suspects } = &mut *self.0.lock().unpoisoned();
        for Change { key, kind, revision, .. } in changes {
            let since = suspects.get(key).map(|it| it.written()).max(guessed.get(key).copied());
            let Some(since) = since else { continue };
            let is_due = |ttl: Duration| now + EXPIRY_ERROR >= since.saturating_add(ttl);
            if !(*kind == ChangeKind::Delete && *revision > 0 && ttl(key).is_some_and(is_due)) {
                guessed.remove(key);
                suspects.remove(key);
            }
        }
    }

    pub(super) fn take_guessed(&self) -> impl Iterator<Item = ObjectKey> + use<> {
        std::mem::take(&mut self.0.lock().unpoisoned().guessed).into_keys()
    }

    /// Continues the report of another replica without a break.
    pub(super) fn adopt(&self, keys: Vec<ObjectKey>, now: Duration) {
        keys.into_iter().for_each(|key| self.insert(key, Doubt::Guess, now.saturating_sub(GRACE)));
    }

    /// Returns the first `count` keys to report, and the number of all. `cut_off` is when a replica was last unreachable.
    pub(super) fn first(
        &self,
        count: usize,
        now: Duration,
        cut_off: Option<Duration>,
    ) -> (Vec<ObjectKey>, usize) {
        let keys = &mut self.0.lock().unpoisoned().guessed;
        keys.retain(|_, guessed| now < cut_off.unwrap_or_default().max(*guessed) + REPORTED);
        let due = keys.iter().filter(|(_, guessed)| now >= **guessed + GRACE);
        (due.clone().take(count).map(|(key, _)| key.clone()).collect(), due.count())
    }
}

/// Returns whether a sample is written long after its arrival.
pub(super) fn has_waited(arrived: Duration, written: Duration) -> bool {
    written >= arrived + SHORTEST_WAIT
}

/// Returns the samples of a round that are the last of their keys, if their order `is_unknown` or they follow a command.
/// Returns all of those if a divergent replica has `stamped` them.
pub(super) fn doubts(
    samples: &[Taken],
    stamped: Option<Duration>,
    is_unknown: impl Fn(&Taken) -> bool,
) -> Vec<(Taken, Doubt)> {
    let doubt = |it: &Taken| match it.command.filter(|at| *at <= it.arrived) {
        _ if is_unknown(it) => Some(Doubt::Guess),
        None if stamped.is_none() => None,
        command => Some(Doubt::Suspect(Suspect { command, sample: it.arrived, stamped })),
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
mod tests;
