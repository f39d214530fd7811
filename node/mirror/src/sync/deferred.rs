//! The keys that are set aside, so that they do not delay the others. Sends nothing and reads no clock.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use odgm_shard_protocol::object::ObjectKey;
use odgm_shard_protocol::protocol::parameters::MAX_TIMEOUT;

/// The delay after the second failure, which then doubles, and its maximum.
const DELAYS: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(900));
/// How often the timeout doubles for a value that does not cross the link.
const MAX_DOUBLINGS: u32 = 3;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Cause {
    /// The key is also tried again when it changes.
    Refused(String),
    TimedOut,
}

#[derive(Debug)]
struct Failed {
    cause: Cause,
    /// The number of earlier failures in a row.
    repeats: u32,
    due: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Deferred(BTreeMap<ObjectKey, Failed>);

impl Deferred {
    pub(super) fn add(&mut self, key: &ObjectKey, cause: Cause, now: Instant) {
        let repeats = self.0.get(key).map_or(0, |failed| failed.repeats.saturating_add(1));
        // A first timeout usually means that the link has failed.
        let is_prompt = repeats == 0 && cause == Cause::TimedOut;
        let factor = if is_prompt { 0 } else { 2_u32.saturating_pow(repeats.saturating_sub(1)) };
        self.0.insert(key.clone(), Failed { cause, repeats, due: now + (DELAYS.0 * factor).min(DELAYS.1) });
    }

    pub(super) fn remove(&mut self, key: &ObjectKey) {
        self.0.remove(key);
    }

    pub(super) fn keys(&self) -> impl ExactSizeIterator<Item = &ObjectKey> {
        self.0.keys()
    }

    pub(super) fn has_timed_out(&self, key: &ObjectKey) -> bool {
        self.0.get(key).is_some_and(|failed| failed.cause == Cause::TimedOut)
    }

    pub(super) fn due(&self, now: Instant) -> Vec<ObjectKey> {
        self.0.iter().filter(|(_, failed)| failed.due <= now).map(|(key, _)| key.clone()).collect()
    }

    /// Returns the timeout for the next attempt.
    pub(super) fn timeout(&self, usual: Duration) -> Duration {
        let slow = self.0.values().filter(|failed| failed.cause == Cause::TimedOut);
        let doublings = slow.map(|failed| failed.repeats.min(MAX_DOUBLINGS - 1) + 1).max();
        usual.saturating_mul(1 << doublings.unwrap_or(0)).min(MAX_TIMEOUT)
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.0.iter().next().map(|(key, failed)| match &failed.cause {
            Cause::Refused(refusal) => format!("{key} is not synced: {refusal}"),
            Cause::TimedOut => format!("{key} is not synced: it did not cross the link within the timeout"),
        })
    }
}
