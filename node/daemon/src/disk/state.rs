//! The state that the monitors of this node's disk share: requests to free space.

use std::sync::Mutex;
use std::sync::atomic::AtomicBool;

use odgm_shard_server::replication::Reclaim;
use odgm_storage::unpoisoned::Unpoisoned;

/// The state of this node's disk.
#[derive(Debug, Default)]
pub(crate) struct DiskState {
    /// The highest reclaim level requested by the disk policy since the last reclaim round.
    reclaim: Mutex<Reclaim>,
    /// Set when a remote replica has enough space for a snapshot only without the history.
    pub(crate) trim_wanted: AtomicBool,
}

impl DiskState {
    /// Requests that space be reclaimed on this node's disk.
    pub(crate) fn want_reclaim(&self, reclaim: Reclaim) {
        let mut wanted = self.reclaim.lock().unpoisoned();
        *wanted = reclaim.max(*wanted);
    }

    /// Returns the reclaim level requested since the last call.
    pub(crate) fn take_reclaim(&self) -> Reclaim {
        std::mem::take(&mut *self.reclaim.lock().unpoisoned())
    }
}
