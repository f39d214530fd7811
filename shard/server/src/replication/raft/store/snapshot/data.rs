//! The data that a snapshot is taken of.

use std::sync::Arc;

use odgm_storage::data::{ApplicationDataStorage, SnapshotCapableStorage};
use odgm_storage::snapshot::SnapshotMeta;
use uuid::Uuid;

use crate::state::ObjectTable;

/// The data layer of a replica, and how a snapshot of it is taken.
#[derive(Debug, Clone)]
pub enum ReplicaData {
    /// Takes an on-disk checkpoint without copying. The portable file is written from it when a follower
    /// needs it.
    Checkpointed(Arc<dyn SnapshotCapableStorage>),
    /// Exports a view to the snapshot store immediately. Used for in-memory data.
    Exported(Arc<dyn ApplicationDataStorage>),
}

impl ReplicaData {
    /// Returns the data layer, regardless of its kind.
    pub fn storage(&self) -> Arc<dyn ApplicationDataStorage> {
        match self {
            ReplicaData::Checkpointed(data) => data.clone(),
            ReplicaData::Exported(data) => data.clone(),
        }
    }
}

/// Returns the snapshot metadata for `data`, for tools that open it while no replica is running. Returns
/// `None` if no log was ever applied to it.
///
/// # Errors
/// Same as [`ObjectTable::open`].
pub fn describe(data: Arc<dyn ApplicationDataStorage>, id: Uuid) -> crate::Result<Option<SnapshotMeta>> {
    let table = ObjectTable::open(data)?;
    // Every log starts with a membership entry, and a membership can only come from a log.
    Ok(table.membership().map(|membership| SnapshotMeta { id, position: table.applied(), membership }))
}
