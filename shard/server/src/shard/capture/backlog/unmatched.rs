//! The keys whose last change does not belong to a sample that this replica has received. A sample that it holds for
//! such a key may precede that change, and only have arrived late.

use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use odgm_shard_protocol::object::ObjectKey;

/// A change is remembered for one to two periods. zenoh closes a link that stalls for a third of one.
const PERIOD: Duration = Duration::from_secs(30);
/// Maximum number of keys in a period. Beyond it, all keys count as unmatched.
const MAX_KEYS: usize = 1 << 17;

#[derive(Debug, Default)]
pub(super) struct Unmatched {
    /// The hashes of the keys in the current period, and in the one before.
    periods: [Period; 2],
    began: Duration,
}

#[derive(Debug, Default)]
struct Period {
    keys: HashSet<u64>,
    is_full: bool,
}

impl Unmatched {
    pub(super) fn insert(&mut self, key: &ObjectKey, now: Duration) {
        self.advance(now);
        let current = &mut self.periods[0];
        current.is_full |= current.keys.len() == MAX_KEYS;
        if !current.is_full {
            current.keys.insert(hash(key));
        }
    }

    pub(super) fn remove(&mut self, key: &ObjectKey) {
        for period in self.periods.iter_mut().filter(|period| !period.keys.is_empty()) {
            period.keys.remove(&hash(key));
        }
    }

    pub(super) fn contains(&self, key: &ObjectKey) -> bool {
        self.periods.iter().any(|period| period.is_full || period.keys.contains(&hash(key)))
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

fn hash(key: &ObjectKey) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(key)
}
