//! State shared by the components of a node, through which they find each other. This module runs no tasks.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_shard_protocol::quantity::Size;
use odgm_shard_server::cluster::ClusterMap;
use odgm_shard_server::cluster::limits::LimitsSpec;
use odgm_shard_server::replication::mst::MstRouter;
use odgm_shard_server::replication::raft::{RaftRouter, RaftShard, RaftShardOptions};
use odgm_shard_server::replication::volume::VolumeGuard;
use odgm_shard_server::replication::{Role, ShardFactory, ShardState};
use odgm_shard_server::runtime::CoreRuntime;
use odgm_shard_server::shard::{Budget, CaptureRouter, Limits, Quota};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::Session;
use odgm_transport::link::Links;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::clients::access_status::AccessStatus;
use crate::clients::endpoint::ClientEndpoint;
use crate::clients::reach::ClientReach;
use crate::config::NodeConfig;
use crate::consistency::state::Consistency;
use crate::disk::state::LocalDisk;
use crate::disk::stores::Stores;
use crate::health::activity::Activity;
use crate::health::readiness::Readiness;
use crate::membership::enrolment::Enrolment;
use crate::membership::identity::Identity;
use crate::membership::other_clusters::known::OtherClusters;
use crate::membership::system::{SYSTEM_GROUP, SystemShard};
use crate::peers::messages::ReplicaReport;
use crate::peers::reports::PeerReports;
use crate::repartition::progress::Repartitions;
use crate::shards::table::Shards;

/// The reason why a node stopped on its own.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The log could not be written or synced, so no further writes are acknowledged.
    #[error("storage failure: {0}")]
    Storage(String),
    /// Another process runs as this node, or the node was replaced or removed.
    #[error("{0}")]
    Identity(String),
    /// A component failed to start.
    #[error("{0}")]
    Start(String),
}

/// State shared by the components of a node. There is one per node, for its entire lifetime.
#[derive(Debug)]
pub(crate) struct NodeContext {
    pub(crate) config: NodeConfig,
    pub(crate) node: NodeId,
    pub(crate) stores: Arc<Stores>,
    /// The session that clients connect to.
    pub(crate) client: Arc<dyn Session>,
    /// The same session, with the operations that disconnect it from its network.
    pub(crate) clients: Arc<ClientEndpoint>,
    pub(crate) access: AccessStatus,
    pub(crate) other_clusters: OtherClusters,
    /// Links to the other nodes.
    pub(crate) links: Arc<Links>,
    pub(crate) factory: ShardFactory<CoreRuntime>,
    pub(crate) volume: Arc<VolumeGuard>,
    pub(crate) enrolment: Arc<Enrolment>,
    /// Copied on write, so that a snapshot shares the table.
    reports: Mutex<Arc<PeerReports>>,
    pub(crate) client_reach: ClientReach,
    pub(crate) disk: LocalDisk,
    /// Written by the tick in every round. The tick runs more often while there is a receiver.
    pub(crate) readiness: watch::Sender<Readiness>,
    pub(crate) shards: Shards,
    pub(crate) captures: CaptureRouter,
    pub(crate) consistency: Consistency,
    pub(crate) repartitions: Repartitions,
    pub(crate) budget: Arc<Budget>,
    pub(crate) activity: Activity,
    /// Cancelled when the node stops.
    pub(crate) stop: CancellationToken,
    /// Whether this node was removed from its cluster. It keeps running until no group needs it.
    pub(crate) was_removed: AtomicBool,
    pub(crate) system: OnceLock<Arc<SystemShard>>,
    started: Instant,
    pub(crate) failure: watch::Sender<Option<Failure>>,
}

impl NodeContext {
    /// Creates the context of a node that has just opened its storage and its sessions.
    pub(crate) fn new(
        config: NodeConfig,
        stores: Arc<Stores>,
        identity: Identity,
        clients: Arc<ClientEndpoint>,
        links: Arc<Links>,
        earlier_election_max: Duration,
    ) -> anyhow::Result<Self> {
        let (node, client) = (identity.node, clients.clone() as Arc<dyn Session>);
        let raft_router = RaftRouter::new(links.clone());
        let budget = Budget::new(config.limits.inflight_bytes.bytes());
        budget.traffic().keep_slower_than(config.limits.slow_request.duration());
        Ok(NodeContext {
            node,
            volume: stores.volume_guard(&raft_router)?,
            factory: ShardFactory {
                node,
                raft_router,
                mst_router: MstRouter::new(links.clone()),
                raft: RaftShardOptions { earlier_election_max, ..config.raft_options() },
                writes: config.write_options(),
            },
            enrolment: Enrolment::new(stores.disk.clone(), stores.dir.clone(), identity),
            links,
            stores,
            client_reach: ClientReach::open(&client, &config.cluster.root)?,
            captures: CaptureRouter::new(client.clone(), config.limits.inflight_bytes.bytes()),
            client,
            clients,
            access: AccessStatus::default(),
            other_clusters: OtherClusters::default(),
            reports: Mutex::default(),
            disk: LocalDisk::default(),
            readiness: watch::Sender::default(),
            shards: Shards::default(),
            consistency: Consistency::default(),
            repartitions: Repartitions::default(),
            budget,
            activity: Activity::default(),
            stop: CancellationToken::new(),
            was_removed: AtomicBool::new(false),
            system: OnceLock::new(),
            started: Instant::now(),
            failure: watch::Sender::new(None),
            config,
        })
    }

    /// Returns the system shard, or `None` until this node is a member.
    pub(crate) fn system(&self) -> Option<Arc<SystemShard>> {
        self.system.get().cloned()
    }

    /// Returns this node's copy of the cluster records, which is empty until the node is a member.
    pub(crate) fn records(&self) -> Arc<ClusterMap> {
        self.system().map(|system| system.map().borrow().clone()).unwrap_or_default()
    }

    /// Returns the last reports of the nodes.
    pub(crate) fn reports(&self) -> Arc<PeerReports> {
        self.reports.lock().unpoisoned().clone()
    }

    /// Changes the table of reports.
    pub(crate) fn update_reports(&self, update: impl FnOnce(&mut PeerReports)) {
        update(Arc::make_mut(&mut self.reports.lock().unpoisoned()));
    }

    /// Returns the request limits of a collection, capped by the limits of this node.
    pub(crate) fn limits_of(&self, spec: &LimitsSpec) -> Limits {
        let of_node = self.config.shard_limits();
        let value_bytes =
            spec.value_bytes.map_or(of_node.value_bytes, |size| size.bytes().min(of_node.value_bytes));
        let quota = Quota {
            objects: spec.objects,
            bytes: spec.bytes.map(Size::bytes),
            writes_per_second: spec.writes_per_second,
        };
        Limits { value_bytes, quota, ..of_node }
    }

    /// Returns the local Raft replica of a group.
    pub(crate) fn raft(&self, group: GroupId) -> Option<Arc<RaftShard<CoreRuntime>>> {
        match group {
            SYSTEM_GROUP => self.system().map(|system| system.raft.clone()),
            _ => self.shards.get(group).and_then(|running| running.replica.raft.clone()),
        }
    }

    /// Returns the groups whose local replica lags for lack of disk space. A replica that dropped an entry
    /// may have been elected leader since.
    pub(crate) fn groups_out_of_space(&self) -> BTreeSet<GroupId> {
        let mut groups = self.factory.raft_router.room().behind();
        groups.retain(|group| {
            self.raft(*group).is_some_and(|raft| raft.status().borrow().role != Role::Serving)
        });
        groups
    }

    /// Returns the replicas of this node, with the voters of the groups that it leads.
    pub(crate) fn replica_reports(&self) -> Vec<ReplicaReport> {
        let system = self.system().map(|system| ReplicaReport {
            group: SYSTEM_GROUP,
            replica: system.raft.replica(),
            votes: system.raft.votes(),
        });
        let shards = self.shards.all().into_iter().map(|(group, running)| ReplicaReport {
            group,
            replica: running.record.replica,
            votes: running.replica.raft.as_ref().and_then(|raft| raft.votes()),
        });
        system.into_iter().chain(shards).collect()
    }

    /// Returns the node that serves a group, according to the local replica if possible, otherwise according
    /// to the reports of the nodes.
    pub(crate) fn server_of(&self, group: GroupId) -> Option<NodeId> {
        let here = self.shards.get(group).and_then(|running| running.serving());
        here.or_else(|| self.reports().server(group, self.now()))
    }

    /// Returns the node's uptime.
    pub(crate) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Stops the node. Only the first failure is recorded.
    pub(crate) fn fail(&self, failure: Failure) {
        tracing::error!(%failure, "stopping the node after a failure");
        self.failure.send_if_modified(|known| {
            let first = known.is_none();
            if first {
                *known = Some(failure);
            }
            first
        });
    }
}
