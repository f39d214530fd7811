//! Recent deletes that concern other partitions.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use odgm_shard_protocol::object::ObjectKey;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::{KeyExpr, intersects, keyexpr};

use super::sample::{Arrival, HOLD};

const MAX_DELETES: usize = 256;
const MAX_DELETED_KEYS: usize = 1 << 16;

/// The plain deletes whose earlier keys another partition may not have deleted yet.
#[derive(Debug, Default)]
pub(super) struct RecentDeletes(Mutex<VecDeque<(KeyExpr<'static>, Arrival)>>);

impl RecentDeletes {
    pub(super) fn add(&self, names: KeyExpr<'static>, arrival: Arrival) {
        let mut deletes = self.0.lock().unpoisoned();
        deletes.truncate(MAX_DELETES - 1);
        deletes.push_front((names, arrival));
    }

    /// Returns whether one of them concerns a value with this commit time, NTP64.
    pub(super) fn cover(&self, name: &keyexpr, written: u64, now: Duration) -> bool {
        let deletes = self.0.lock().unpoisoned();
        deletes
            .iter()
            .any(|(names, at)| now < at.uptime + HOLD && written <= at.wall && intersects(names, name))
    }
}

/// The keys that this replica has deleted, each with the uptime, for as long as a new partition may hold their samples.
#[derive(Debug, Default)]
pub(super) struct DeletedKeys(Mutex<VecDeque<(ObjectKey, Duration)>>);

impl DeletedKeys {
    pub(super) fn add(&self, deleted: impl IntoIterator<Item = ObjectKey>, now: Duration) {
        let mut keys = self.0.lock().unpoisoned();
        keys.extend(deleted.into_iter().map(|key| (key, now)));
        let expired = keys.partition_point(|(_, deleted)| *deleted + 2 * HOLD < now);
        let surplus = keys.len().saturating_sub(MAX_DELETED_KEYS);
        if keys.drain(..expired.max(surplus)).len() > 0 && keys.is_empty() {
            keys.shrink_to_fit();
        }
    }

    pub(super) fn all(&self) -> Vec<ObjectKey> {
        self.0.lock().unpoisoned().iter().map(|(key, _)| key.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::capture::{Capture, CaptureSpec};

    #[test]
    fn deleted_keys_are_remembered_for_longer_than_a_sample_is_held() {
        let key = Capture::new(&CaptureSpec::new("fleet/**")).unwrap().stored_key("fleet/door").unwrap();
        let deleted = DeletedKeys::default();
        deleted.add([key.clone()], Duration::ZERO);
        deleted.add([], HOLD + Duration::from_secs(1));
        assert_eq!(deleted.all(), std::slice::from_ref(&key));
        deleted.add([], 3 * HOLD);
        assert_eq!(deleted.all(), []);
        deleted.add(vec![key; MAX_DELETED_KEYS + 1], 3 * HOLD);
        assert_eq!(deleted.all().len(), MAX_DELETED_KEYS);
    }
}
