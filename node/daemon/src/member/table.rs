//! The data shard replicas that run on this node or are waiting to be started or deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use odgm_shard_protocol::object::{CollectionName, GroupId, NodeId, Partition, ReplicaId};
use odgm_shard_server::cluster::{ClusterMap, CollectionRecord, ReplicaRecord};
use odgm_shard_server::repartition::ChangeTracker;
use odgm_shard_server::replication::{DiskPolicy, Opened, Role, ShardStatus};
use odgm_shard_server::runtime::CoreRuntime;
use odgm_shard_server::shard::{Limits, ObjectShard};
use odgm_shard_server::state::{Retain, Settings};
use odgm_storage::data::ApplicationDataStorage;
use odgm_storage::unpoisoned::Unpoisoned;
use tokio::sync::{Notify, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use crate::config::Storage;
use crate::reports::progress::Sending;

/// A running replica.
pub(crate) struct RunningReplica {
    pub(crate) group: GroupId,
    pub(crate) collection: CollectionName,
    pub(crate) partition: Partition,
    pub(crate) incarnation: String,
    pub(crate) record: ReplicaRecord,
    pub(crate) replica: Opened<CoreRuntime>,
    pub(crate) data: Arc<dyn ApplicationDataStorage>,
    /// The request id of the last compaction; locked while a compaction runs.
    pub(crate) compacted: tokio::sync::Mutex<Option<String>>,
    /// The request id of the last requested snapshot; locked while a snapshot is being written.
    pub(crate) snapshotted: tokio::sync::Mutex<Option<String>>,
    pub(crate) object: Arc<ObjectShard<CoreRuntime>>,
    pub(crate) settings: watch::Sender<Settings>,
    pub(crate) limits: watch::Sender<Limits>,
    pub(crate) tracker: Arc<ChangeTracker>,
    pub(crate) inbox: Arc<odgm_shard_server::shard::CaptureInbox>,
    /// The progress of its copy into new partitions.
    pub(crate) sending: Mutex<Option<Sending>>,
    pub(crate) stop: CancellationToken,
    pub(crate) tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl std::fmt::Debug for RunningReplica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RunningReplica({}/{})", self.collection, self.partition)
    }
}

impl RunningReplica {
    /// Returns the node that serves the partition. Returns this node only once it responds to clients.
    pub(crate) fn serving(&self) -> Option<NodeId> {
        self.serving_in(&self.replica.state.status().borrow())
    }

    /// Like `serving`, for a status of this replica that the caller has already read.
    pub(crate) fn serving_in(&self, status: &ShardStatus) -> Option<NodeId> {
        status.serving.filter(|_| status.role != Role::Serving || self.object.answers())
    }

    /// Returns the nodes with nearly full disks that the group needs for its majority, if this replica leads it.
    pub(crate) fn blocking_voters(&self, policy: &DiskPolicy) -> Vec<NodeId> {
        if self.replica.state.status().borrow().role == Role::Serving && self.replica.raft.is_some() {
            policy.blocking_voters(&self.voters())
        } else {
            Vec::new()
        }
    }

    /// Returns the nodes of the voting replicas.
    pub(crate) fn voters(&self) -> Vec<NodeId> {
        self.replica.state.status().borrow().voters.iter().map(|(_, node)| *node).collect()
    }

    /// Returns whether clients can reach the partition. During a repartition, one layout is hidden.
    pub(crate) fn is_visible(&self) -> bool {
        self.limits.borrow().mode.is_visible()
    }

    /// Updates the settings, and notifies the shard if they changed.
    pub(crate) fn apply_settings(&self, wanted: Settings) {
        self.settings.send_if_modified(|settings| {
            let differ = *settings != wanted;
            *settings = wanted;
            differ
        });
    }

    /// Stops the replica's tasks, then its client handlers, then replication.
    pub(crate) async fn close(&self) {
        self.stop.cancel();
        let tasks = std::mem::take(&mut *self.tasks.lock().unpoisoned());
        for task in tasks {
            let _ = task.await;
        }
        self.object.close().await;
        self.replica.state.close().await;
    }
}

/// The replicas of this node.
#[derive(Debug, Default)]
pub(crate) struct Shards {
    running: Mutex<BTreeMap<GroupId, Arc<RunningReplica>>>,
    /// Replicas that are assigned to this node but cannot run, with the reason.
    failing: Mutex<BTreeMap<GroupId, String>>,
    /// Replicas on disk that are no longer assigned to this node. They are deleted once their files are
    /// closed.
    to_delete: Mutex<BTreeSet<(GroupId, ReplicaId)>>,
    /// Replicas on disk that are not assigned to this node, but that their groups had not released when this
    /// node started. They run until they are released.
    not_released: Mutex<BTreeMap<GroupId, ReplicaId>>,
    history_limits: Mutex<BTreeMap<GroupId, u64>>,
    /// The history that each replica in memory may keep; `None` until the budget is measured.
    memory_history_bytes: Mutex<Option<u64>>,
    /// The last revision of the records that this node has fully reconciled.
    pub(crate) reconciled: AtomicU64,
    /// The cluster format that the running replicas use, or 0 until the records have been read.
    pub(crate) formats: AtomicU32,
    /// Notified when a replica may start again after a repair.
    pub(crate) resumed: Notify,
}

impl Shards {
    pub(crate) fn to_delete(&self) -> MutexGuard<'_, BTreeSet<(GroupId, ReplicaId)>> {
        self.to_delete.lock().unpoisoned()
    }

    pub(crate) fn not_released(&self) -> MutexGuard<'_, BTreeMap<GroupId, ReplicaId>> {
        self.not_released.lock().unpoisoned()
    }

    /// Returns the last revision of the records for which no replica remains to be started or stopped.
    pub(crate) fn reconciled(&self) -> u64 {
        self.reconciled.load(Ordering::Relaxed)
    }

    /// Returns the cluster format that the running replicas use. It follows the records with a delay, because the data
    /// directory is prepared first.
    pub(crate) fn formats(&self) -> Option<u32> {
        Some(self.formats.load(Ordering::Acquire)).filter(|formats| *formats > 0)
    }

    /// Returns all running replicas.
    pub(crate) fn all(&self) -> Vec<(GroupId, Arc<RunningReplica>)> {
        let running = self.running.lock().unpoisoned();
        running.iter().map(|(group, shard)| (*group, shard.clone())).collect()
    }

    /// Returns the running replicas of the partitions that clients can reach.
    pub(crate) fn visible(&self) -> Vec<(GroupId, Arc<RunningReplica>)> {
        self.all().into_iter().filter(|(_, running)| running.is_visible()).collect()
    }

    /// Returns the number of running replicas.
    pub(crate) fn count(&self) -> usize {
        self.running.lock().unpoisoned().len()
    }

    /// Returns the running replica of a group.
    pub(crate) fn get(&self, group: GroupId) -> Option<Arc<RunningReplica>> {
        self.running.lock().unpoisoned().get(&group).cloned()
    }

    /// Registers a running replica.
    pub(crate) fn insert(&self, running: Arc<RunningReplica>) {
        self.forget_failures(|group| *group == running.group);
        self.running.lock().unpoisoned().insert(running.group, running);
    }

    /// Unregisters a closed replica.
    pub(crate) fn remove(&self, group: GroupId) {
        self.running.lock().unpoisoned().remove(&group);
    }

    /// Records why a replica assigned to this node cannot run.
    pub(crate) fn note_failure(&self, group: GroupId, reason: String) {
        self.failing.lock().unpoisoned().insert(group, reason);
    }

    /// Clears the recorded failures of the matching groups.
    pub(crate) fn forget_failures(&self, of: impl Fn(&GroupId) -> bool) {
        self.failing.lock().unpoisoned().retain(|group, _| !of(group));
    }

    /// Returns the replicas that are assigned to this node but cannot run, with the reason.
    pub(crate) fn failing(&self) -> BTreeMap<GroupId, String> {
        self.failing.lock().unpoisoned().clone()
    }

    /// Returns the limits that a shortage of disk space has set on the history.
    pub(crate) fn history_limits(&self) -> BTreeMap<GroupId, u64> {
        self.history_limits.lock().unpoisoned().clone()
    }

    /// Replaces those limits. The other shards get the retention of their collections.
    pub(crate) fn limit_history(&self, map: &ClusterMap, limits: BTreeMap<GroupId, u64>) {
        *self.history_limits.lock().unpoisoned() = limits;
        self.apply_settings(map);
    }

    /// Limits the history of each replica in memory.
    pub(crate) fn limit_memory_history(&self, map: &ClusterMap, bytes: u64) {
        if self.memory_history_bytes.lock().unpoisoned().replace(bytes) != Some(bytes) {
            self.apply_settings(map);
        }
    }

    fn apply_settings(&self, map: &ClusterMap) {
        for (_, running) in self.all() {
            if let Some(collection) = map.collections.get(&running.collection) {
                running.apply_settings(self.settings(running.group, &collection.record));
            }
        }
    }

    /// Returns the settings of a collection, with reduced history while the disk or the memory is nearly full.
    pub(crate) fn settings(&self, group: GroupId, collection: &CollectionRecord) -> Settings {
        let for_disk = self.history_limits.lock().unpoisoned().get(&group).copied();
        let for_memory =
            self.memory_history_bytes.lock().unpoisoned().filter(|_| collection.storage == Storage::Memory);
        let most = for_disk.into_iter().chain(for_memory).min().unwrap_or(u64::MAX);
        let mut settings = collection.spec.settings();
        settings.history = settings.history.map(|retain| Retain { bytes: retain.bytes.min(most), ..retain });
        settings
    }

    /// Closes all replicas.
    pub(crate) async fn close(&self) {
        let running = std::mem::take(&mut *self.running.lock().unpoisoned());
        let mut closing: JoinSet<()> =
            running.into_values().map(|shard| async move { shard.close().await }).collect();
        while closing.join_next().await.is_some() {}
    }
}
