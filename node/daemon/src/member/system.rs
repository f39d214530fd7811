//! The system shard on this node: group 0, whose objects are the cluster's records.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use odgm_shard_protocol::object::{GroupId, NodeId, ReplicaId};
use odgm_shard_server::cluster::ClusterMap;
use odgm_shard_server::cluster::transaction::Refused;
use odgm_shard_server::replication::raft::{RaftShard, RaftShardOptions};
use odgm_shard_server::replication::{ChangeSink, Role, ShardFactory, ShardState};
use odgm_shard_server::runtime::CoreRuntime;
use odgm_shard_server::state::{Command, Operation, Outcome};
use odgm_storage::data::ApplicationDataStorage;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::directory::identity::Membership;
use crate::directory::stores::Stores;

/// The group of the system shard.
pub(crate) const SYSTEM_GROUP: GroupId = GroupId::SYSTEM;
/// Number of attempts to change the records when there are concurrent changes.
const ATTEMPTS: usize = 5;
/// How long the records of a single node may be only in its log.
const FLUSH_DELAY: Duration = Duration::from_secs(2);
/// Timeout for an applied change to appear in the map.
const MAP_DEADLINE: Duration = Duration::from_secs(5);

/// This node's replica of the system shard.
#[derive(Debug)]
pub(crate) struct SystemShard {
    pub(crate) raft: Arc<RaftShard<CoreRuntime>>,
    map: watch::Sender<Arc<ClusterMap>>,
    changed: Arc<Notify>,
    data: Arc<dyn ApplicationDataStorage>,
}

impl SystemShard {
    /// Opens the replica. Each initial member also initializes the Raft group with the same member list,
    /// unless its replica was restored: in that case the group already exists and may have different members.
    pub(crate) async fn start(
        stores: Arc<Stores>,
        factory: &ShardFactory<CoreRuntime>,
        membership: &Membership,
        is_restored: bool,
    ) -> anyhow::Result<Arc<Self>> {
        let changed = Arc::new(Notify::new());
        let notified = changed.clone();
        let sink: ChangeSink = Arc::new(move |_| notified.notify_one());
        let replica = membership.system_replica;
        let parts = tokio::task::spawn_blocking(move || stores.replica(SYSTEM_GROUP, replica, sink))
            .await
            .context("opening the system shard")??;
        let data = parts.data.storage();
        // Internal callers set no deadlines of their own.
        let raft = RaftShardOptions { request_deadline: factory.raft.deadline, ..factory.raft.clone() };
        let raft = odgm_shard_server::start::raft_shard(parts, factory.raft_router.clone(), raft)
            .await
            .context("starting the system shard")?;
        if !membership.initial_members.is_empty() && !is_restored {
            let members: BTreeMap<ReplicaId, NodeId> =
                membership.initial_members.iter().map(|node| (node.system_replica, node.id)).collect();
            raft.initialize(members).await.context("initializing the system shard")?;
        }
        let map = ClusterMap::read(&raft.view());
        if map.is_err() {
            raft.close().await;
        }
        // A record of a later version is no reason to rebuild the replica. The storage reports damage itself.
        let map = map.map_err(|error| anyhow::anyhow!("reading the cluster's records: {error}"))?;
        Ok(Arc::new(SystemShard { raft, map: watch::Sender::new(Arc::new(map)), changed, data }))
    }

    /// Keeps the map up to date; runs until the node stops.
    pub(crate) async fn follow(&self) {
        let mut status = self.raft.status();
        loop {
            tokio::select! {
                () = self.changed.notified() => {}
                // Installing a snapshot changes the state without a notification.
                outcome = status.changed() => if outcome.is_err() { return },
            }
            self.refresh();
        }
    }

    /// Writes the records of a single node to its tables after each change. Every replica depends on them, so the loss of
    /// one file must not cost them. A flush is not interrupted, because it holds the files open.
    pub(crate) async fn keep_flushed(self: Arc<Self>, stop: CancellationToken) {
        let mut map = self.map();
        while stop.run_until_cancelled(tokio::time::sleep(FLUSH_DELAY)).await.is_some() {
            let (is_alone, data) = (map.borrow_and_update().nodes.len() == 1, self.data.clone());
            if is_alone && let Ok(Err(error)) = tokio::task::spawn_blocking(move || data.flush()).await {
                tracing::debug!(%error, "failed to flush the cluster records");
            }
            stop.run_until_cancelled(map.changed()).await;
        }
    }

    /// Reloads the records from the locally applied state.
    pub(crate) fn refresh(&self) {
        match ClusterMap::read(&self.raft.view()) {
            Ok(map) => self.update(map),
            Err(error) => tracing::error!(%error, "failed to read the cluster records"),
        }
    }

    /// Adopts these records if they are newer than the known ones. They were either applied locally or sent
    /// by the leader after it removed this replica from the group.
    pub(crate) fn update(&self, map: ClusterMap) {
        self.map.send_if_modified(|known| {
            let newer = map.revision >= known.revision && **known != map;
            if newer {
                *known = Arc::new(map);
            }
            newer
        });
    }

    /// Subscribes to the newest records known to this node.
    pub(crate) fn map(&self) -> watch::Receiver<Arc<ClusterMap>> {
        self.map.subscribe()
    }

    /// Whether this replica serves the system shard.
    pub(crate) fn serves(&self) -> bool {
        self.raft.status().borrow().role == Role::Serving
    }

    /// Changes the records: reads them linearizably, computes one transaction and writes it. Retries after a
    /// concurrent change. Returns when [`SystemShard::map`] reflects the change.
    ///
    /// # Errors
    /// Fails if `compute` rejects the change or the system shard cannot be written.
    pub(crate) async fn change<T>(
        &self,
        compute: impl Fn(&ClusterMap) -> Result<(Operation, T), Refused>,
    ) -> Result<T, ChangeError> {
        self.change_if(|map| compute(map).map(|(operation, result)| (Some(operation), result))).await
    }

    /// Like [`SystemShard::change`], but `compute` may decide that no change is needed.
    pub(crate) async fn change_if<T>(
        &self,
        compute: impl Fn(&ClusterMap) -> Result<(Option<Operation>, T), Refused>,
    ) -> Result<T, ChangeError> {
        for _ in 0..ATTEMPTS {
            self.raft.read_barrier().await?;
            let map = ClusterMap::read(&self.raft.view())?;
            let (operation, result) = compute(&map)?;
            let Some(operation) = operation else { return Ok(result) };
            let rid = Some(bytes::Bytes::copy_from_slice(Uuid::new_v4().as_bytes()));
            match self.raft.write(Command { rid, operation }).await? {
                Outcome::Txn(done) if done.then => {
                    self.refresh();
                    let mut map = self.map();
                    let shown = map.wait_for(|map| map.revision >= done.revision);
                    let _ = tokio::time::timeout(MAP_DEADLINE, shown).await;
                    return Ok(result);
                }
                _ => tracing::debug!("the cluster records changed concurrently; retrying"),
            }
        }
        Err(ChangeError::Shard(odgm_shard_server::Error::Busy(
            "the cluster records are being changed concurrently",
        )))
    }
}

/// Why the records were not changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChangeError {
    /// The request was rejected; nothing changed.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The system shard cannot be written.
    #[error(transparent)]
    Shard(#[from] odgm_shard_server::Error),
}
