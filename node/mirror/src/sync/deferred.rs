//! The keys that have failed, and when they are tried again. Sends nothing and reads no clock.

use std::collections::BTreeMap;
use std::time::Duration;

use odgm_shard_protocol::object::ObjectKey;
use odgm_shard_protocol::protocol::parameters::{MAX_TIMEOUT, millis};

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
    due_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Deferred(BTreeMap<ObjectKey, Failed>);

impl Deferred {
    /// Returns the time of the next try.
    pub(super) fn add(&mut self, key: &ObjectKey, cause: Cause, now_ms: u64) -> u64 {
        let repeats = self.0.get(key).map_or(0, |failed| failed.repeats.saturating_add(1));
        // A first timeout usually means that the link has failed.
        let is_prompt = repeats == 0 && cause == Cause::TimedOut;
        let factor = if is_prompt { 0 } else { 2_u32.saturating_pow(repeats.saturating_sub(1)) };
        let due_ms = now_ms + millis((DELAYS.0 * factor).min(DELAYS.1));
        self.0.insert(key.clone(), Failed { cause, repeats, due_ms });
        due_ms
    }

    pub(super) fn remove(&mut self, key: &ObjectKey) {
        self.0.remove(key);
    }

    pub(super) fn keys(&self) -> impl ExactSizeIterator<Item = &ObjectKey> {
        self.0.keys()
    }

    /// Returns the time until which even a change does not give a key the link.
    pub(super) fn barred_until(&self, key: &ObjectKey) -> u64 {
        self.0.get(key).filter(|failed| failed.cause == Cause::TimedOut).map_or(0, |failed| failed.due_ms)
    }

    pub(super) fn lift_bars(&mut self) {
        self.0.values_mut().for_each(|failed| failed.due_ms = 0);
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
