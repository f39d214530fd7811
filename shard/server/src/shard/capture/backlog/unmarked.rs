//! The recent changes of unknown origin, such as all that a divergent replica merges.
//!
//! Matching such changes with samples goes wrong when values repeat: a command can pass for a sample, and one change can
//! stand for several samples. A sample that is left over may then have been stored, and replaced by a command. In that
//! case a change of its key has followed its arrival, or one with its value has preceded it by no more than its delay.
//! Or both changes are unknown here, because the replica that made them is unreachable.

use std::collections::HashMap;
use std::time::Duration;

use odgm_shard_protocol::object::ObjectKey;

use super::unmatched::hash;
use crate::shard::capture::sample::{EARLY, HOLD, HeldSample};

/// Maximum number of keys. Beyond it, a change counts for all keys and values.
const MAX_KEYS: usize = 1 << 17;
/// The number of different values that a key remembers.
const MAX_VALUES: usize = 8;

#[derive(Debug, Default)]
pub(in crate::shard::capture) struct Unmarked {
    /// When another replica was last unreachable, before this one served or as it began to.
    pub(in crate::shard::capture) cut_off: Option<Duration>,
    /// For the hash of each key, its last fingerprints and when each was applied, oldest first.
    keys: HashMap<u64, Vec<(u64, Duration)>>,
    /// The last change that did not fit.
    unknown: Option<Duration>,
    pruned: Duration,
}

impl Unmarked {
    pub(super) fn insert(&mut self, key: &ObjectKey, fingerprint: u64, now: Duration) {
        if now >= self.pruned + EARLY {
            self.pruned = now;
            self.keys.retain(|_, values| values.last().is_some_and(|(_, time)| *time + EARLY + HOLD >= now));
            self.keys.shrink_to(2 * self.keys.len());
        }
        let key = hash(key);
        if self.keys.len() == MAX_KEYS && !self.keys.contains_key(&key) {
            self.unknown = Some(now);
            return;
        }
        let values = self.keys.entry(key).or_insert_with(|| Vec::with_capacity(1));
        values.retain(|(other, time)| *other != fingerprint && *time + EARLY + HOLD >= now);
        if values.len() == MAX_VALUES {
            values.remove(0);
        }
        values.push((fingerprint, now));
    }

    /// Returns whether a command could pass unseen since a sample arrived.
    pub(super) fn may_have_missed(&self, arrived: Duration) -> bool {
        self.cut_off.is_some_and(|time| time >= arrived)
    }

    /// Returns whether another replica may have stored a sample, and then a command on its key.
    pub(super) fn may_cover(&self, sample: &HeldSample) -> bool {
        let arrived = sample.arrival.uptime;
        let covers = |&(fingerprint, time): &(u64, Duration)| {
            time >= arrived || (fingerprint == sample.fingerprint && time + EARLY >= arrived)
        };
        self.unknown.is_some_and(|time| time + EARLY >= arrived)
            || self.keys.get(&hash(&sample.key)).is_some_and(|values| values.iter().any(covers))
    }
}
