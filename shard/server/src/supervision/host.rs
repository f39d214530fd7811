//! What a [`Supervisor`](super::Supervisor) needs from its node.

use std::collections::BTreeMap;
use std::sync::Arc;

use odgm_shard_protocol::object::{GroupId, ReplicaId};
use odgm_storage::Result;
use odgm_storage::composite::Damage;
use odgm_storage::data::ApplicationDataStorage;
use odgm_storage::snapshot::RaftSnapshotStorage;
use odgm_transport::Session;
use odgm_transport::timer::BoxFuture;

use crate::cluster::Replication;
use crate::replication::salvage::Salvaged;
use crate::replication::volume::VolumeHost;
use crate::runtime::Runtime;
use crate::shard::ObjectShard;
use crate::state::Position;

/// A replica that belongs on this node, whether or not it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Assigned {
    /// The group.
    pub group: GroupId,
    /// The replica.
    pub replica: ReplicaId,
    /// The kind of replication.
    pub kind: Replication,
}

/// The replicas of a node. No method blocks.
pub trait Host<R: Runtime>: VolumeHost<R> {
    /// Returns the replicas that belong on this node.
    fn assigned(&self) -> Vec<Assigned>;

    /// Returns the groups with a running replica, except for the system shard.
    fn running(&self) -> Vec<GroupId>;

    /// Returns the part of a running replica that serves clients.
    fn object(&self, group: GroupId) -> Option<Arc<ObjectShard<R>>>;

    /// Returns the session that clients connect to, if peers and routers can.
    fn client_session(&self) -> Option<Arc<dyn Session>> {
        None
    }

    /// Returns whether the clients of all other nodes can reach the keys that this node declares.
    fn reaches_all_clients(&self) -> bool {
        true
    }

    /// Returns the damage that the storage has found.
    fn damage(&self) -> BTreeMap<GroupId, Damage>;

    /// Closes a replica, if it runs.
    fn close(&self, group: GroupId) -> BoxFuture<'_, ()>;

    /// Makes the node start a replica again after a repair.
    fn resume(&self, group: GroupId);
}

/// What happens to the data of a removed replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disposal {
    /// It is deleted.
    Delete,
    /// It is kept for an operator.
    SetAside,
}

/// The readable data of a damaged replica.
#[derive(Debug)]
#[non_exhaustive]
pub enum Readable {
    /// Its own store, in which some reads fail.
    Original(Arc<dyn ApplicationDataStorage>),
    /// A copy without the damage.
    Copy(Box<Salvaged>),
}

impl Readable {
    pub(super) fn data(&self) -> Arc<dyn ApplicationDataStorage> {
        match self {
            Readable::Original(data) => data.clone(),
            Readable::Copy(copy) => copy.data(),
        }
    }
}

/// The files of a node's replicas. Every method blocks on disk I/O, and fails on a disk error.
pub trait ReplicaFiles: Send + Sync {
    /// Writes and syncs a few bytes.
    fn probe(&self) -> Result<()>;

    /// Opens the data of a replica that is not running.
    fn data(&self, group: GroupId, replica: ReplicaId) -> Result<Arc<dyn ApplicationDataStorage>>;

    /// Returns what is readable of a damaged replica that is not running, and reports what is not.
    fn salvage(&self, assigned: Assigned) -> crate::Result<Readable> {
        Ok(Readable::Original(self.data(assigned.group, assigned.replica)?))
    }

    /// Returns the last entry that was purged from the log of a group.
    fn purged(&self, group: GroupId) -> Result<Option<Position>>;

    /// Returns an empty store for the snapshot that will replace the data of a replica.
    fn begin_refill(&self, group: GroupId, replica: ReplicaId) -> Result<Arc<dyn RaftSnapshotStorage>>;

    /// Makes the replica start from that snapshot, with its own log and vote. Atomic and durable.
    fn commit_refill(&self, group: GroupId, replica: ReplicaId) -> Result<()>;

    /// Removes the log and the data of a closed replica.
    fn remove(&self, group: GroupId, disposal: Disposal) -> Result<()>;
}
