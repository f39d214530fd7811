//! One replica of a simulated node: its startup and its running parts.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use odgm_shard_protocol::object::{GroupId, NodeId, Partition, ReplicaId};
use odgm_shard_server::cluster::program::FORMATS;
use odgm_shard_server::cluster::{ReplicaRecord, Replication, ShardRecord};
use odgm_shard_server::replication::raft::ReplicaData;
use odgm_shard_server::replication::{
    ChangeSink, Opened, ReplicaParts, Role, ShardFactory, ShardStatus, WriteOptions,
};
use odgm_shard_server::shard::{Budget, CaptureRouter, EventManager, Limits, ObjectShard, ShardParts};
use odgm_shard_server::state::{Change, Settings};
use odgm_shard_server::{Error, Result, supervision};
use odgm_storage::log::AppendOnlyLogStorage;
use odgm_storage::snapshot::RetainPolicy;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::Session;
use openraft_rt::AsyncRuntime;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use xxhash_rust::xxh3::xxh3_64;

use super::data::CrashingData;
use super::facts::{Seen, Spot};
use super::files::Files;
use super::life::{self, Life};
use super::log::WatchedLog;
use super::runtime::SimulatedRuntime;
use super::state::{Shard, WatchedState};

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
    pub(super) replica: Arc<Opened<SimulatedRuntime>>,
    /// Cancelled when the node closes the replica.
    pub(super) stop: CancellationToken,
    /// Serves clients until it is dropped.
    pub(super) object: Arc<ObjectShard<SimulatedRuntime>>,
    data: Arc<CrashingData>,
    life: Option<Arc<Life>>,
    /// The number of transfers in progress.
    transfers: Arc<AtomicUsize>,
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

    /// Transfers the leadership as a node does. Returns whether one of the candidates has it.
    pub(crate) fn transfer(&self, candidates: Vec<ReplicaId>) -> impl Future<Output = bool> + use<> {
        let (raft, object, transfers) = (self.raft().cloned(), self.object.clone(), self.transfers.clone());
        let transfer = async move {
            let transfer = supervision::transfer(raft?, Some(object), candidates);
            transfers.fetch_add(1, Ordering::Relaxed);
            let leader = transfer.await;
            transfers.fetch_sub(1, Ordering::Relaxed);
            leader.ok()
        };
        let task = life::within(self.life.clone(), || SimulatedRuntime::spawn(transfer));
        async { matches!(task.await, Ok(Some(_))) }
    }

    /// Returns whether the replica must answer clients. A transfer that fails interrupts them like an election.
    pub(crate) fn must_answer(&self) -> bool {
        self.status().role == Role::Serving
            && self.transfers.load(Ordering::Relaxed) == 0
            && !self.stop.is_cancelled()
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

/// What a process needs to start its replicas.
pub(super) struct Starting {
    pub(super) replica: u64,
    pub(super) files: Arc<Files>,
    pub(super) wake: Arc<Notify>,
    pub(super) factory: Arc<Factory>,
    pub(super) front: Arc<dyn Session>,
    pub(super) budget: Arc<Budget>,
    pub(super) captures: Option<Arc<CaptureRouter>>,
}

impl Starting {
    pub(super) fn placement(&self) -> Vec<ReplicaRecord> {
        (1..=self.files.around.plan.nodes)
            .map(|id| ReplicaRecord { replica: ReplicaId(id), node: NodeId(id) })
            .collect()
    }

    pub(super) async fn run(&self, group: u64) -> Result<Running> {
        let (around, replica, wake) = (&self.files.around, self.replica, self.wake.clone());
        let (at, kind) = (Spot { node: self.files.node, group }, around.plan.kind);
        let (data, snapshots) =
            (self.files.data.lock().unpoisoned()[&group].clone(), self.files.snapshots(group)?);
        let inner = self.files.log.group(odgm_storage::log::GroupId(group))?;
        let inbox = self.captures.as_ref().map(|captures| captures.inbox(GroupId(group), &around.collection));
        let watched =
            WatchedLog { at, inner, wake, oracle: around.oracle.clone(), snapshots: snapshots.clone() };
        match kind {
            Replication::Raft => watched.report_start(replica)?,
            _ => around.oracle.see(at, Seen::Opened),
        }
        let events = EventManager::new(true);
        let (oracle, publish) = (around.oracle.clone(), events.sink());
        let sink: ChangeSink = Arc::new(move |mut changes: Vec<Change>| {
            changes.retain(|change| change.revision > 0);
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
            dir: PathBuf::from(format!("/group-{group}")),
            // Longer than any run.
            tombstones: Duration::from_secs(24 * 3600),
            sink: inbox.iter().fold(sink, |sink, inbox| inbox.sink(sink)),
        };

        // A group with a log is bootstrapped once, by the harness.
        let shard =
            ShardRecord { group: GroupId(at.group), founders: Vec::new(), replicas: self.placement() };
        let mut opened = self.factory.open(kind, parts, shard).await?;
        if let Some(raft) = &opened.raft {
            let oracle = around.oracle.clone();
            opened.state = Arc::new(WatchedState { at, shard: raft.clone(), oracle });
        }
        let mut limits = Limits::default();
        limits.timeout = SERVER_TIMEOUT;
        let object = ObjectShard::<SimulatedRuntime>::start(ShardParts {
            root: "odgm".to_owned(),
            collection: around.collection.clone(),
            partition: partition(at.group),
            partitions: u32::try_from(around.plan.shards)
                .map_err(|error| Error::Invalid(error.to_string()))?,
            incarnation: *b"the-incarnation!",
            limits: watch::Sender::new(limits).subscribe(),
            budget: self.budget.clone(),
            election_timeout: around.plan.raft.election_max,
            state: opened.state.clone(),
            events,
            settings: watch::Sender::new(Settings::default()).subscribe(),
            session: self.front.clone(),
        })?;
        object.allow_formats(FORMATS);
        let stop = CancellationToken::new();
        drop(inbox.map(|inbox| SimulatedRuntime::spawn(object.capture(inbox, stop.clone()))));
        Ok(Running {
            replica: Arc::new(opened),
            stop,
            object,
            data,
            life: Life::current(),
            transfers: Arc::default(),
        })
    }
}

/// The partition that a group serves.
pub(crate) fn partition(group: u64) -> Partition {
    Partition(u32::try_from(group.saturating_sub(1)).unwrap_or(u32::MAX))
}
