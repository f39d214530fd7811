//! Per-replica locks, so that only one thread at a time opens or removes a replica. Different replicas are
//! opened concurrently.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use crate::log::GroupId;
use crate::unpoisoned::Unpoisoned;

/// Held while a replica is opened or removed.
pub(super) type ReplicaLock = Mutex<()>;

#[derive(Default)]
pub(super) struct ReplicaLocks(Mutex<BTreeMap<(GroupId, u64), Weak<ReplicaLock>>>);

impl ReplicaLocks {
    /// Returns the lock of a replica and the number of other replicas currently being opened or removed.
    pub(super) fn of(&self, group: GroupId, replica: u64) -> (Arc<ReplicaLock>, usize) {
        let mut locks = self.0.lock().unpoisoned();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(&(group, replica)).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert((group, replica), Arc::downgrade(&lock));
        (lock, locks.len() - 1)
    }
}
