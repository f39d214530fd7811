//! The shard factory: the only place that selects a replica's implementation by its kind of replication.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::{GroupId, NodeId, ReplicaId};
use odgm_storage::log::RaftLogStorage;
use odgm_storage::snapshot::{RaftSnapshotStorage, RetainPolicy};
use odgm_transport::timer::BoxFuture;

use super::basic::{BasicParts, BasicShard};
use super::mst::{ExchangePolicy, MstOptions, MstParts, MstRouter, MstShard};
use super::raft::{RaftRouter, RaftShard, RaftShardOptions, ReplicaData};
use super::{ChangeSink, ShardState, WriteOptions};
use crate::Result;
use crate::cluster::collection::Replication;
use crate::cluster::{ReplicaRecord, ShardRecord};
use crate::runtime::Runtime;

/// Opens replicas of every kind. One per node.
#[derive(Debug)]
pub struct ShardFactory<R: Runtime> {
    /// This node.
    pub node: NodeId,
    /// The router of the node's Raft groups.
    pub raft_router: Arc<RaftRouter<R>>,
    /// The router of the node's divergent shards.
    pub mst_router: Arc<MstRouter>,
    /// Options for Raft shards.
    pub raft: RaftShardOptions,
    /// Write options for shards without a log.
    pub writes: WriteOptions,
}

/// The components for a replica of any kind; each kind uses a subset.
pub struct ReplicaParts {
    /// The group, the same on all replicas of the shard.
    pub group: GroupId,
    /// This replica.
    pub replica: ReplicaId,
    /// The group's log on this node.
    pub log: Arc<dyn RaftLogStorage>,
    /// The portable snapshots of this replica.
    pub snapshots: Arc<dyn RaftSnapshotStorage>,
    /// The retention policy for superseded snapshots.
    pub retain: RetainPolicy,
    /// The replica's data.
    pub data: ReplicaData,
    /// The replica's own directory for checkpoints; created if absent.
    pub dir: PathBuf,
    /// Receives the changes, in order.
    pub sink: ChangeSink,
    /// How long an `eventual` replica keeps tombstones.
    pub tombstones: Duration,
}

impl std::fmt::Debug for ReplicaParts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReplicaParts")
            .field("group", &self.group)
            .field("replica", &self.replica)
            .finish_non_exhaustive()
    }
}

/// An open replica with its kind-specific handles.
#[derive(Debug, Clone)]
pub struct Opened<R: Runtime> {
    /// The interface common to all kinds.
    pub state: Arc<dyn ShardState>,
    /// Membership, leadership and snapshots of a Raft replica.
    pub raft: Option<Arc<RaftShard<R>>>,
    /// Placement and digests of a divergent replica.
    pub mst: Option<Arc<MstShard<R>>>,
}

impl<R: Runtime> ShardFactory<R> {
    /// Returns a copy of the factory for a replica whose log may lack entries that it acknowledged; see
    /// [`RaftShardOptions::incomplete`].
    pub fn incomplete(&self) -> Self {
        ShardFactory {
            node: self.node,
            raft_router: self.raft_router.clone(),
            mst_router: self.mst_router.clone(),
            raft: RaftShardOptions { incomplete: true, ..self.raft.clone() },
            writes: self.writes.clone(),
        }
    }

    /// Opens a replica of a shard, and bootstraps the shard if this is one of its founding replicas.
    ///
    /// # Errors
    /// Fails if the options are invalid, a storage layer fails, or a replica of the group is already open on
    /// this node.
    ///
    /// The future is boxed so that the task awaiting it can move between threads.
    pub fn open(
        &self,
        kind: Replication,
        parts: ReplicaParts,
        shard: ShardRecord,
    ) -> BoxFuture<'static, Result<Opened<R>>> {
        match kind {
            Replication::Raft => {
                let opening = RaftShard::start(parts, self.raft_router.clone(), self.raft.clone());
                Box::pin(open_raft(opening, shard))
            }
            Replication::Mst => self.open_divergent(ExchangePolicy::EachInterval, parts, shard.replicas),
            Replication::Eventual => {
                let policy = ExchangePolicy::OnReconnect { retain: parts.tombstones };
                self.open_divergent(policy, parts, shard.replicas)
            }
            Replication::None => {
                let ReplicaParts { replica, data, sink, .. } = parts;
                let parts = BasicParts { replica, node: self.node, data: data.storage(), sink };
                let opening = BasicShard::<R>::start(parts, self.writes.clone());
                Box::pin(async move { Ok(Opened { state: opening.await?, raft: None, mst: None }) })
            }
        }
    }

    fn open_divergent(
        &self,
        policy: ExchangePolicy,
        parts: ReplicaParts,
        placement: Vec<ReplicaRecord>,
    ) -> BoxFuture<'static, Result<Opened<R>>> {
        let ReplicaParts { group, replica, data, sink, .. } = parts;
        let router = self.mst_router.clone();
        let parts = MstParts { group, replica, placement, data: data.storage(), sink, router };
        let opening = MstShard::<R>::start(parts, MstOptions::new(policy, self.writes.clone()));
        Box::pin(async move {
            let mst = opening.await?;
            Ok(Opened { state: mst.clone(), raft: None, mst: Some(mst) })
        })
    }
}

async fn open_raft<R: Runtime>(
    opening: BoxFuture<'static, Result<Arc<RaftShard<R>>>>,
    shard: ShardRecord,
) -> Result<Opened<R>> {
    let raft = opening.await?;
    let members: BTreeMap<ReplicaId, NodeId> =
        shard.founders.iter().map(|member| (member.replica, member.node)).collect();
    if members.contains_key(&raft.replica()) {
        if shard.replicas.first().is_some_and(|first| first.replica == raft.replica()) {
            raft.campaign_early();
        }
        raft.initialize(members).await?;
    }
    Ok(Opened { state: raft.clone(), raft: Some(raft), mst: None })
}
