//! This node as a member of its cluster: who it is, whom it reaches, and which replicas it runs.
//!
//! Every component starts from this handle. It gives no access to the node's storage or its client session.

mod failure;
pub(crate) mod leadership;
pub(crate) mod system;
pub(crate) mod system_requests;
pub(crate) mod table;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_shard_server::cluster::description::CollectionDefinition;
use odgm_shard_server::cluster::program::{FORMATS, Program};
use odgm_shard_server::cluster::{ClusterMap, formats};
use odgm_shard_server::liveness::Liveness;
use odgm_shard_server::replication::raft::RaftShard;
use odgm_shard_server::runtime::CoreRuntime;
use odgm_shard_server::supervision::{Condition, Supervisor};
use odgm_transport::link::Links;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use self::failure::Failure;
use crate::config::{Configuration, Upgrade};
use crate::member::system::{SYSTEM_GROUP, SystemShard};
use crate::member::table::Shards;
use crate::peers::messages::ReplicaReport;
use crate::reports::report::Problem;

/// This node, from before it joins a cluster until it stops.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) config: Configuration,
    pub(crate) node: NodeId,
    /// Links to the other nodes.
    pub(crate) links: Arc<Links>,
    /// The zenoh id of the session that carries them.
    pub(crate) session_id: String,
    pub(crate) system: OnceLock<Arc<SystemShard>>,
    pub(crate) shards: Shards,
    pub(crate) liveness: Arc<Liveness>,
    /// Whether this node was removed from its cluster. It keeps running until no group needs it.
    pub(crate) was_removed: AtomicBool,
    /// Whether the node stops only to start again with a rebuilt replica of the system shard.
    pub(crate) needs_restart: AtomicBool,
    /// Cancelled when the node stops.
    pub(crate) stop: CancellationToken,
    pub(crate) failure: watch::Sender<Option<Failure>>,
    /// The collections of the configuration as it was last read, or why it is invalid.
    pub(crate) described: watch::Sender<Result<Arc<[CollectionDefinition]>, String>>,
    pub(crate) configuration_problems: std::sync::Mutex<Vec<Problem>>,
    started: Instant,
}

impl Member {
    pub(crate) fn new(config: Configuration, links: Arc<Links>, session_id: String) -> Self {
        let liveness = Liveness::new(links.clone());
        liveness.update(|own| own.session = Some(session_id.clone()));
        Member {
            described: watch::Sender::new(Ok(config.descriptions().into())),
            configuration_problems: Default::default(),
            config,
            node: NodeId(links.me().0),
            links,
            session_id,
            system: OnceLock::new(),
            shards: Shards::default(),
            liveness,
            was_removed: AtomicBool::new(false),
            needs_restart: AtomicBool::new(false),
            stop: CancellationToken::new(),
            failure: watch::Sender::new(None),
            started: Instant::now(),
        }
    }

    /// Returns the system shard, or `None` until this node is a member.
    pub(crate) fn system(&self) -> Option<Arc<SystemShard>> {
        self.system.get().cloned()
    }

    /// Returns this node's copy of the cluster records, which is empty until the node is a member.
    pub(crate) fn records(&self) -> Arc<ClusterMap> {
        self.system().map(|system| system.map().borrow().clone()).unwrap_or_default()
    }

    /// Returns whether other members may run version 0.1.0, which reads no cluster format after 3.
    pub(crate) fn may_have_mute_peers(&self) -> bool {
        let records = self.records();
        !records.nodes.is_empty() && formats::common_formats(&records) <= 3
    }

    /// Returns whether a collection is configured, and has yet to be created.
    pub(crate) fn awaits_collection(&self, name: &str) -> bool {
        self.records().lacking(&self.config.collections).any(|spec| spec.name == name)
    }

    /// Returns the program that this node reports. The node holds back an upgrade itself, because a leader of an
    /// earlier version records the report unchanged.
    pub(crate) fn program(&self) -> Program {
        let manual = (self.config.cluster.upgrade == Upgrade::Manual).then_some(FORMATS);
        formats::hold(&self.records(), Program::this().with_manual(manual))
    }

    /// Returns the local Raft replica of a group.
    pub(crate) fn raft(&self, group: GroupId) -> Option<Arc<RaftShard<CoreRuntime>>> {
        match group {
            SYSTEM_GROUP => self.system().map(|system| system.raft.clone()),
            _ => self.shards.get(group).and_then(|running| running.replica.raft.clone()),
        }
    }

    /// Returns the sound replicas of this node, with the voters of the groups that it leads.
    pub(crate) fn replica_reports(&self, supervisor: &Supervisor<CoreRuntime>) -> Vec<ReplicaReport> {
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
        let is_sound = |report: &ReplicaReport| {
            report.votes.is_some() || supervisor.condition(report.group) == Condition::Sound
        };
        system.into_iter().chain(shards).filter(is_sound).collect()
    }

    /// Returns the node that serves a group, according to the local replica if possible, otherwise according
    /// to the reports of the nodes.
    pub(crate) fn server_of(&self, group: GroupId) -> Option<NodeId> {
        let here = self.shards.get(group).and_then(|running| running.serving());
        here.or_else(|| self.liveness.statuses().server(group))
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
