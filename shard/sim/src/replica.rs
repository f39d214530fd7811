//! One replica of a simulated node: its startup and its running parts.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::{GroupId, NodeId, Partition, ReplicaId};
use odgm_shard_server::cluster::program::FORMATS;
use odgm_shard_server::cluster::{ReplicaRecord, Replication, ShardRecord};
use odgm_shard_server::replication::raft::ReplicaData;
use odgm_shard_server::replication::{
    ChangeSink, Opened, ReplicaParts, Role, ShardFactory, ShardStatus, WriteOptions,
};
use odgm_shard_server::shard::{Budget, EventManager, Limits, ObjectShard, ShardParts};
use odgm_shard_server::state::Settings;
use odgm_shard_server::{Error, Result};
use odgm_storage::disk::Disk;
use odgm_storage::log::{AppendLog, AppendOnlyLogStorage};
use odgm_storage::snapshot::file::FileSnapshots;
use odgm_storage::snapshot::{Compression, RetainPolicy, SnapshotStoreOptions};
use odgm_transport::Session;
use openraft_rt::AsyncRuntime;
use tokio::sync::{Notify, watch};
use xxhash_rust::xxh3::xxh3_64;

use super::data::CrashingData;
use super::facts::{Seen, Spot};
use super::life::{self, Life};
use super::log::WatchedLog;
use super::runtime::SimulatedRuntime;
use super::state::{Shard, WatchedState};
use super::surroundings::Surroundings;

pub(crate) type Factory = ShardFactory<SimulatedRuntime>;

/// Server-side request timeout. It is shorter than the client's, so no reply means that no replica is
/// serving.
pub(crate) const SERVER_TIMEOUT: Duration = Duration::from_millis(900);

/// Returns the write options of a simulated replica without a log.
pub(crate) fn write_options() -> WriteOptions {
    WriteOptions { deadline: Duration::from_millis(1_500), batch_commands: 16, ..WriteOptions::default() }
}

/// A running replica.
#[derive(Clone)]
pub(crate) struct Running {
    replica: Arc<Opened<SimulatedRuntime>>,
    /// Serves clients until it is dropped.
    pub(super) object: Arc<ObjectShard<SimulatedRuntime>>,
    data: Arc<CrashingData>,
    life: Option<Arc<Life>>,
}

/// The state by which replicas are compared: the last applied index (for a group with a log) and a hash.
pub(crate) type Standing = (Option<u64>, u64);

impl Running {
    /// Issues a read from within the process if the replica believes it is serving. A rejected read is
    /// ignored.
    pub(crate) fn probe(&self) {
        if self.status().role == Role::Serving {
            let barrier = self.replica.state.read_barrier();
            drop(SimulatedRuntime::spawn(async move {
                let _ = barrier.await;
            }));
        }
    }

    /// Runs an operator's call with the clocks of the replica's process.
    pub(crate) async fn in_process<T>(&self, call: impl Future<Output = T>) -> T {
        let mut call = std::pin::pin!(call);
        std::future::poll_fn(|context| life::within(self.life.clone(), || call.as_mut().poll(context))).await
    }

    pub(crate) fn status(&self) -> ShardStatus {
        self.replica.state.status().borrow().clone()
    }

    /// Returns the Raft shard if the replica has a log.
    pub(crate) fn raft(&self) -> Option<&Arc<Shard>> {
        self.replica.raft.as_ref()
    }

    pub(crate) fn hibernates(&self) -> bool {
        self.raft().is_some_and(|raft| raft.hibernates())
    }

    /// Returns the replica's state, or `None` if it cannot be read.
    pub(crate) fn standing(&self) -> Option<Standing> {
        match &self.replica.mst {
            Some(mst) => Some((None, xxh3_64(mst.digest().root.as_bytes()))),
            None => {
                let (hash, counters) = self.data.fingerprint().ok()?;
                Some((counters.applied.map(|applied| applied.index), hash))
            }
        }
    }
}

/// A replica that is being started.
pub(super) struct Starting {
    pub(super) at: Spot,
    pub(super) replica: u64,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) log: Arc<AppendLog>,
    pub(super) wake: Arc<Notify>,
    pub(super) factory: Arc<Factory>,
    pub(super) front: Arc<dyn Session>,
    pub(super) budget: Arc<Budget>,
    pub(super) around: Surroundings,
}

impl Starting {
    pub(super) async fn run(self, data: Arc<CrashingData>) -> Result<Running> {
        let Starting { at, replica, disk, log, wake, factory, front, budget, around } = self;
        let kind = around.plan.kind;
        let dir = PathBuf::from(format!("/group-{}", at.group));
        let options =
            SnapshotStoreOptions { compression: Compression::None, ..SnapshotStoreOptions::default() };
        let snapshots = FileSnapshots::open(disk, &dir.join("snapshots"), options)?;
        let inner = log.group(odgm_storage::log::GroupId(at.group))?;
        let watched =
            WatchedLog { at, inner, wake, oracle: around.oracle.clone(), snapshots: snapshots.clone() };
        match kind {
            Replication::Raft => watched.report_start(replica)?,
            _ => around.oracle.see(at, Seen::Opened),
        }
        let events = EventManager::new(true);
        let (oracle, publish) = (around.oracle.clone(), events.sink());
        let sink: ChangeSink = Arc::new(move |changes: Vec<_>| {
            oracle.see(
                at,
                match kind {
                    Replication::Raft | Replication::None => Seen::Changed { changes: changes.clone() },
                    Replication::Mst | Replication::Eventual => Seen::Diverged { changes: changes.clone() },
                },
            );
            publish(changes);
        });
        let parts = ReplicaParts {
            group: GroupId(at.group),
            replica: ReplicaId(replica),
            log: Arc::new(watched),
            snapshots,
            retain: RetainPolicy::Latest { count: 1 },
            data: ReplicaData::Exported(data.clone()),
            dir,
            // Longer than any run.
            tombstones: Duration::from_secs(24 * 3600),
            sink,
        };
        let nodes = 1..=around.plan.nodes;
        // A group with a log is bootstrapped once, by the harness.
        let replicas = nodes.map(|id| ReplicaRecord { replica: ReplicaId(id), node: NodeId(id) }).collect();
        let shard = ShardRecord { group: GroupId(at.group), founders: Vec::new(), replicas };
        let mut opened = factory.open(kind, parts, shard).await?;
        if let Some(raft) = &opened.raft {
            let oracle = around.oracle.clone();
            opened.state = Arc::new(WatchedState { at, shard: raft.clone(), oracle });
        }
        let object = ObjectShard::start(ShardParts {
            root: "odgm".to_owned(),
            collection: around.collection.clone(),
            partition: partition(at.group),
            partitions: u32::try_from(around.plan.shards)
                .map_err(|error| Error::Invalid(error.to_string()))?,
            incarnation: *b"the-incarnation!",
            limits: watch::Sender::new(Limits { timeout: SERVER_TIMEOUT, ..Limits::default() }).subscribe(),
            budget,
            election_timeout: around.plan.raft.election_max,
            state: opened.state.clone(),
            events,
            settings: watch::Sender::new(Settings::default()).subscribe(),
            session: front,
        })?;
        object.allow_formats(FORMATS);
        Ok(Running { replica: Arc::new(opened), object, data, life: Life::current() })
    }
}

/// The partition that a group serves.
pub(crate) fn partition(group: u64) -> Partition {
    Partition(u32::try_from(group.saturating_sub(1)).unwrap_or(u32::MAX))
}
