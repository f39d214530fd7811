//! The keys whose last change does not belong to a sample that this replica has received. A sample that it holds for
//! such a key may only have arrived late, if it equals one of those changes or a command may have made one.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use odgm_shard_protocol::object::ObjectKey;

/// A change is remembered for one to two periods. zenoh closes a link that stalls for a third of one.
const PERIOD: Duration = Duration::from_secs(30);
/// Maximum number of keys in a period. Beyond it, all keys count as unmatched.
const MAX_KEYS: usize = 1 << 17;

#[derive(Debug, Default)]
pub(super) struct Unmatched {
    /// The current period, and the one before.
    periods: [Period; 2],
    began: Duration,
}

#[derive(Debug, Default)]
struct Period {
    /// For the hash of each key, the [`bits`] of its changes.
    keys: HashMap<u64, u64>,
    is_full: bool,
}

impl Unmatched {
    /// A change that a command may have made has no fingerprint.
    pub(super) fn insert(&mut self, key: &ObjectKey, fingerprint: Option<u64>, now: Duration) {
        self.advance(now);
        let current = &mut self.periods[0];
        current.is_full |= current.keys.len() == MAX_KEYS;
        if !current.is_full {
            *current.keys.entry(hash(key)).or_default() |= bits(fingerprint);
        }
    }

    pub(super) fn remove(&mut self, key: &ObjectKey) {
        for period in self.periods.iter_mut().filter(|period| !period.keys.is_empty()) {
            period.keys.remove(&hash(key));
        }
    }

    /// Without a fingerprint, any change of the key counts.
    pub(super) fn contains(&self, key: &ObjectKey, fingerprint: Option<u64>) -> bool {
        let has_bit =
            |period: &Period| period.keys.get(&hash(key)).is_some_and(|it| it & bits(fingerprint) != 0);
        self.periods.iter().any(|period| period.is_full || has_bit(period))
    }

    /// Forgets the changes that are too old to follow a sample that is still on its way.
    pub(super) fn advance(&mut self, now: Duration) {
        let age = now.saturating_sub(self.began);
        if age >= PERIOD {
            let current = std::mem::take(&mut self.periods[0]);
            self.periods[1] = if age < 2 * PERIOD { current } else { Period::default() };
            self.began = now;
        }
    }
}

pub(super) fn hash(key: &ObjectKey) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(key)
}

/// Returns one bit for a fingerprint, or else all.
fn bits(fingerprint: Option<u64>) -> u64 {
    fingerprint.map_or(u64::MAX, |fingerprint| 1 << (fingerprint % 64))
}
