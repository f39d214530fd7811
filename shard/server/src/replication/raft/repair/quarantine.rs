//! Quarantine of a replica whose data differs from the majority's.
//!
//! A quarantined replica serves no clients. Its log and vote are intact, so it remains a member of its group.
//! The quarantine is stored as a row in the data layer: it survives a restart, and ends atomically when a
//! snapshot replaces the data.
//!
//! The node [refills](crate::supervision) such a replica. [`AppendsPaused`] is for programs that run a replica
//! without a node: openraft installs a snapshot only if it is ahead of the follower.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use odgm_storage::data::{ApplicationDataStorage, Durability, Keyspace, WriteBatch};

use crate::Result;
use crate::replication::{Role, ShardStatus};

/// Key in `Meta` that is present while the replica is quarantined. Its value is empty.
pub(crate) const QUARANTINED: &[u8] = b"quarantined";
/// The failure reported in the status of a quarantined replica.
const FAILURE: &str = "data differs from the majority: the replica is quarantined until it is rebuilt";

impl ShardStatus {
    /// Returns whether the replica serves no clients because its data differs from the majority's.
    pub fn is_quarantined(&self) -> bool {
        self.failure.as_deref() == Some(FAILURE)
    }
}

/// The quarantine state of a replica.
#[derive(Debug, Default)]
pub(crate) struct Quarantine {
    active: AtomicBool,
    /// The number of live [`AppendsPaused`] guards.
    pauses: AtomicUsize,
}

impl Quarantine {
    /// Loads the state after the data was opened or replaced.
    pub(crate) fn load(&self, data: &dyn ApplicationDataStorage) -> Result<()> {
        self.active.store(data.view().exists(Keyspace::Meta, QUARANTINED)?, Ordering::Release);
        Ok(())
    }

    /// Starts the quarantine. It takes effect even if the row cannot be written. Blocks on disk I/O.
    pub(crate) fn begin(&self, data: &dyn ApplicationDataStorage) -> Result<()> {
        self.active.store(true, Ordering::Release);
        let mut batch = WriteBatch::default();
        batch.put(Keyspace::Meta, QUARANTINED, Bytes::new());
        data.write(batch, Durability::Later)?;
        // Unlike a synced write, a flush that lacks disk space does not fail the store.
        Ok(data.flush()?)
    }

    pub(crate) fn is_active(&self) -> bool {
        self.active.load(Ordering::Acquire)
    }

    /// Returns whether appends are rejected to make the leader send a snapshot.
    pub(crate) fn refuses_appends(&self) -> bool {
        self.is_active() && self.pauses.load(Ordering::Acquire) > 0
    }

    /// Rejects appends until the returned guard is dropped or the quarantine ends.
    pub(crate) fn pause_appends(self: &Arc<Self>) -> AppendsPaused {
        self.pauses.fetch_add(1, Ordering::AcqRel);
        AppendsPaused(self.clone())
    }

    /// Makes the status of a quarantined replica report a failure, and never the role [`Role::Serving`].
    pub(crate) fn restrict(&self, status: &mut ShardStatus) {
        if !self.is_active() {
            return;
        }
        status.failure.get_or_insert_with(|| FAILURE.to_owned());
        if status.role == Role::Serving {
            (status.role, status.serving) = (Role::Leaderless, None);
        }
    }
}

/// Guard that makes a quarantined replica reject appends.
#[derive(Debug)]
pub struct AppendsPaused(Arc<Quarantine>);

impl Drop for AppendsPaused {
    fn drop(&mut self) {
        self.0.pauses.fetch_sub(1, Ordering::AcqRel);
    }
}
