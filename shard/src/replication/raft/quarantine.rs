//! The quarantine of a replica whose data differ from those of the majority.
//!
//! A quarantined replica serves no clients. Its log and its vote are intact, so it stays a member of its group. The
//! quarantine is a row of the data layer: it survives a restart, and ends atomically when a snapshot replaces the data.
//!
//! openraft installs only a snapshot that is ahead of the follower. To get one, the replica refuses appends while the
//! leader writes a marker and purges its log up to there.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use odgm_storage::data::{ApplicationDataStorage, Durability, Keyspace, WriteBatch};

use crate::Result;
use crate::replication::{Role, ShardStatus};

/// `Meta`: present while the replica is quarantined. Its value is empty.
const QUARANTINED: &[u8] = b"quarantined";
/// The failure in the status of a quarantined replica.
const FAILURE: &str =
    "its data differ from those of the majority: the replica is quarantined until it is rebuilt";

impl ShardStatus {
    /// Whether the replica serves no clients because its data differ from those of the majority.
    pub fn is_quarantined(&self) -> bool {
        self.failure.as_deref() == Some(FAILURE)
    }
}

/// Whether one replica is quarantined.
#[derive(Debug, Default)]
pub(crate) struct Quarantine {
    active: AtomicBool,
    /// The number of [`AppendsPaused`].
    pauses: AtomicUsize,
}

impl Quarantine {
    /// Reads the state from data that were opened or replaced.
    pub(super) fn load(&self, data: &dyn ApplicationDataStorage) -> Result<()> {
        self.active.store(data.view().exists(Keyspace::Meta, QUARANTINED)?, Ordering::Release);
        Ok(())
    }

    /// Begins the quarantine. It is in effect even if the row cannot be written. Waits for the disk.
    pub(super) fn begin(&self, data: &dyn ApplicationDataStorage) -> Result<()> {
        self.active.store(true, Ordering::Release);
        let mut batch = WriteBatch::default();
        batch.put(Keyspace::Meta, QUARANTINED, Bytes::new());
        Ok(data.write(batch, Durability::Now)?)
    }

    pub(super) fn is_active(&self) -> bool {
        self.active.load(Ordering::Acquire)
    }

    /// Whether appends are refused so that the leader sends a snapshot.
    pub(super) fn refuses_appends(&self) -> bool {
        self.is_active() && self.pauses.load(Ordering::Acquire) > 0
    }

    /// Refuses appends until the result is dropped or the quarantine ends.
    pub(super) fn pause_appends(self: &Arc<Self>) -> AppendsPaused {
        self.pauses.fetch_add(1, Ordering::AcqRel);
        AppendsPaused(self.clone())
    }

    /// Makes the status of a quarantined replica show a failure, and never the role [`Role::Serving`].
    pub(super) fn restrict(&self, status: &mut ShardStatus) {
        if !self.is_active() {
            return;
        }
        status.failure.get_or_insert_with(|| FAILURE.to_owned());
        if status.role == Role::Serving {
            (status.role, status.serving) = (Role::Leaderless, None);
        }
    }
}

/// A quarantined replica refuses appends while this exists.
#[derive(Debug)]
pub struct AppendsPaused(Arc<Quarantine>);

impl Drop for AppendsPaused {
    fn drop(&mut self) {
        self.0.pauses.fetch_sub(1, Ordering::AcqRel);
    }
}
