//! The interface of a Raft replica to the rest of the crate.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use odgm_shard_protocol::object::{GroupId, NodeId, ReplicaId};
use odgm_storage::log::RaftLogStorage;
use odgm_storage::snapshot::SnapshotInfo;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::timer::BoxFuture;
use openraft_rt::{Instant, WatchReceiver};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::election::liveness::Liveness;
use super::election::standing::Standing;
use super::metrics::wait_until;
use super::repair::fork::ForkCheck;
use super::repair::incomplete::Recovery;
use super::store::compaction;
use super::store::state_machine::{Raft, ReplicaState};
use super::{RaftRouter, RaftShardOptions, reads};
use crate::planted::{Bug, planted};
use crate::replication::queue::{self, Queue};
use crate::replication::timeline::Timeline;
use crate::replication::{Capabilities, LogTime, MaintainedBy, Replay, Role, ShardState, ShardStatus};
use crate::runtime::{Runtime, unix_ms};
use crate::state::{Command, ObjectView, Outcome, Position};
use crate::{Error, Result};

/// Typical number of in-flight entries in a busy group.
const ENTRIES_IN_FLIGHT: u64 = 256;

/// The replication progress of a replica, as known to its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// The replica.
    pub replica: ReplicaId,
    /// The last log index known to be replicated; `None` before the replica's first reply.
    pub matched: Option<u64>,
    /// The number of entries that the replica is missing.
    pub lag: u64,
}

impl Progress {
    /// Returns whether the lag is within the number of entries that a busy group has in flight. The replica
    /// can then be promoted to a voter, and the group can rely on it.
    pub fn has_caught_up(&self) -> bool {
        self.matched.is_some() && self.lag <= ENTRIES_IN_FLIGHT
    }
}

/// A replica of a Raft group. Close it before its storage layers. If it is dropped without being closed, it
/// keeps running.
pub struct RaftShard<R: Runtime> {
    pub(super) group: GroupId,
    pub(super) replica: ReplicaId,
    pub(super) options: RaftShardOptions,
    /// Time from which the replica participates in elections.
    pub(super) votes_from: Option<R::Instant>,
    pub(super) recovery: Arc<Recovery>,
    pub(super) forks: Arc<ForkCheck<R>>,
    pub(super) liveness: Arc<Liveness<R>>,
    pub(super) log: Arc<dyn RaftLogStorage>,
    pub(super) raft: Raft<R>,
    pub(super) state: Arc<ReplicaState>,
    pub(super) started: R::Instant,
    pub(super) status: watch::Receiver<ShardStatus>,
    pub(super) writes: Queue,
    pub(super) reads: reads::Reads<R>,
    pub(crate) router: Arc<RaftRouter<R>>,
    pub(super) stop: CancellationToken,
    pub(super) tasks: Arc<Mutex<Vec<R::JoinHandle<()>>>>,
}

impl<R: Runtime> RaftShard<R> {
    /// Returns the id of the group.
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Returns the id of this replica.
    pub fn replica(&self) -> ReplicaId {
        self.replica
    }

    /// Returns the last locally applied entry. The status may lag behind it by a few milliseconds.
    pub fn applied(&self) -> Option<Position> {
        self.state.applied()
    }

    /// Returns the status with the current log bounds, so that it reflects a snapshot that was just taken.
    pub fn present_status(&self) -> ShardStatus {
        let published = self.status.borrow().clone();
        super::status::with_present_log(&self.raft, published)
    }

    /// Returns whether the group is hibernating: it has a leader, and has sent no message of its own for
    /// [`RaftShardOptions::hibernate_after`].
    pub fn hibernates(&self) -> bool {
        self.liveness.hibernates()
    }

    /// Describes the part of this replica in elections, for an operator who wonders why it has no leader.
    pub fn election_state(&self) -> &'static str {
        self.liveness.describe()
    }

    /// Takes a snapshot of all applied entries and purges the log behind it, except for recent entries that a
    /// follower still needs. Completes when the snapshot exists.
    ///
    /// # Errors
    /// [`Error::Timeout`] if the snapshot is not complete within the configured deadline. The reason is
    /// logged.
    pub fn snapshot(&self) -> BoxFuture<'static, Result<()>> {
        self.snapshot_for(&[])
    }

    /// Like [`RaftShard::snapshot`], but retains no entries for these followers, so that they are sent the
    /// snapshot.
    ///
    /// # Errors
    /// Same as [`RaftShard::snapshot`].
    pub fn snapshot_for(&self, followers: &[ReplicaId]) -> BoxFuture<'static, Result<()>> {
        let (raft, state, deadline) = (self.raft.clone(), self.state.clone(), self.options.deadline);
        let (keep_entries, followers) = (self.options.keep_entries, followers.to_vec());
        Box::pin(async move { compaction::compact(&raft, &state, keep_entries, &followers, deadline).await })
    }

    /// Reclaims disk space. Like [`RaftShard::snapshot`], but also removes older snapshots that have not been
    /// read for a few seconds, regardless of the retention policy. A snapshot that occupies extra space is
    /// taken again even if nothing was applied since.
    ///
    /// # Errors
    /// Same as [`RaftShard::snapshot`].
    pub fn give_back(&self) -> BoxFuture<'static, Result<()>> {
        let (raft, before) = (self.raft.clone(), self.state.snapshots.current());
        let (taken, snapshots, started) = (self.snapshot(), self.state.snapshots.clone(), self.started);
        Box::pin(async move {
            // Remove the older snapshots even if there was no space for a new one, since that frees some.
            let taken = taken.await;
            let swept = move || {
                snapshots.sweep_soon(started.elapsed())?;
                Ok::<_, Error>(snapshots.current() == before && snapshots.holds_replaced_tables()?)
            };
            if R::blocking(swept).await? {
                raft.trigger().snapshot().await.map_err(|fatal| Error::Unavailable(fatal.to_string()))?;
            }
            taken
        })
    }

    /// Returns the portable snapshots of this replica, oldest first.
    ///
    /// # Errors
    /// Fails if the snapshot store fails.
    pub fn snapshots(&self) -> BoxFuture<'static, Result<Vec<SnapshotInfo>>> {
        let snapshots = self.state.snapshots.clone();
        Box::pin(async move { Ok(R::blocking(move || snapshots.store().list()).await?) })
    }

    /// Takes a snapshot and writes its portable form, for [`RaftShard::read_snapshot`]. The snapshot is kept
    /// for a minute after its last read, and as long as the retention policy requires.
    ///
    /// # Errors
    /// Same as [`RaftShard::snapshot`], or a disk error.
    pub fn export(&self) -> BoxFuture<'static, Result<SnapshotInfo>> {
        let taken = self.snapshot();
        let snapshots = self.state.snapshots.clone();
        Box::pin(async move {
            taken.await?;
            let created = unix_ms(R::wall_clock());
            R::blocking(move || {
                let current = snapshots.current();
                let id = current
                    .ok_or_else(|| Error::Internal("snapshot disappeared after it was taken".to_owned()))?
                    .id;
                Ok(snapshots.portable(id, created)?)
            })
            .await
        })
    }

    /// Reads the stored form of a snapshot, starting at `offset`. Returns `None` if the snapshot does not
    /// exist locally.
    ///
    /// # Errors
    /// Fails if the snapshot store fails.
    pub fn read_snapshot(
        &self,
        id: Uuid,
        offset: u64,
        len: usize,
    ) -> BoxFuture<'static, Result<Option<Bytes>>> {
        let (snapshots, now) = (self.state.snapshots.clone(), self.started.elapsed());
        Box::pin(async move {
            R::blocking(move || match snapshots.read_stored(id, offset, len, now) {
                Err(odgm_storage::Error::NotFound { .. }) => Ok(None),
                read => Ok(Some(read?)),
            })
            .await
        })
    }

    /// Waits until the entry at `index` is applied locally.
    ///
    /// # Errors
    /// [`Error::Timeout`], or [`Error::Unavailable`] if the replica stops.
    pub async fn wait_applied(&self, index: u64, timeout: Duration) -> Result<()> {
        let reached = |applied: Option<u64>| applied.is_some_and(|at| at >= index);
        wait_until(&self.raft, timeout, move |metrics| reached(metrics.last_applied.map(|id| id.index))).await
    }

    /// Returns the progress of the other replicas. Empty on a follower.
    pub fn progress(&self) -> Vec<Progress> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let last = metrics.last_log_index;
        let lag = |matched: Option<u64>| match (last, matched) {
            (Some(last), Some(matched)) => last.saturating_sub(matched),
            (Some(last), None) => last + 1,
            (None, _) => 0,
        };
        let others = metrics.replication.iter().flatten();
        others
            .filter(|(replica, _)| **replica != self.replica.0)
            .map(|(replica, matched)| {
                let matched = matched.map(|id| id.index);
                Progress { replica: ReplicaId(*replica), matched, lag: lag(matched) }
            })
            .collect()
    }

    /// Converts the initial members of the group to openraft's representation.
    pub(super) fn members(members: BTreeMap<ReplicaId, NodeId>) -> BTreeMap<u64, super::types::Member> {
        let member =
            |(replica, node): (ReplicaId, NodeId)| (replica.0, super::types::Member { node: node.0 });
        members.into_iter().map(member).collect()
    }

    pub(super) fn serves(&self) -> bool {
        self.status.borrow().role == Role::Serving
    }

    /// Returns the current voters, or `None` while a membership change is in progress.
    pub(super) fn settled_voters(&self) -> Option<BTreeSet<u64>> {
        let membership = self.raft.metrics().borrow_watched().membership_config.clone();
        match membership.get_joint_config().as_slice() {
            [voters] => Some(voters.clone()),
            _ => None,
        }
    }
}

impl<R: Runtime> ShardState for RaftShard<R> {
    fn is_withdrawn(&self) -> bool {
        self.state.quarantine.is_active() || self.liveness.standing() == Standing::Stalled
    }

    fn timeline(&self) -> Option<&Timeline> {
        Some(&self.state.timeline)
    }

    fn write(&self, command: Command) -> BoxFuture<'static, Result<Outcome>> {
        if self.router.refuses_commands() {
            return Box::pin(async { Err(Error::Busy("the disk of this node is full: free some space")) });
        }
        let deadline = self.options.request_deadline + queue::longest_way(&command);
        let submitted = self.writes.submit(command);
        Box::pin(async move {
            match R::timeout(deadline, submitted?).await {
                Ok(Ok(outcome)) => outcome,
                Ok(Err(_)) => Err(Error::Unavailable("shard is stopping".to_owned())),
                Err(_) => Err(Error::Timeout(deadline)),
            }
        })
    }

    fn read_barrier(&self) -> BoxFuture<'static, Result<()>> {
        if self.reads.passes_now() {
            return Box::pin(std::future::ready(Ok(())));
        }
        let submitted = self.reads.submit();
        let deadline = self.options.request_deadline;
        Box::pin(async move {
            match R::timeout(deadline, submitted?).await {
                Ok(Ok(confirmed)) => confirmed,
                Ok(Err(_)) => Err(Error::Unavailable("shard is stopping".to_owned())),
                Err(_) => Err(Error::Timeout(deadline)),
            }
        })
    }

    fn replay(&self) -> Option<Replay> {
        let snapshot_installed = *self.state.installed.lock().unpoisoned();
        let is_following = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.cluster_committed.is_some() && metrics.current_leader.is_some_and(|id| id != metrics.id)
        };
        Some(Replay {
            is_following: is_following && !planted(Bug::FollowByStatus),
            has_caught_up: self.has_caught_up(),
            snapshot_installed,
            log_time: self.liveness.clocks.log.estimate(R::clocks()).0,
        })
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { linearizable: true, object_numbers: true, maintained_by: MaintainedBy::ServingReplica }
    }

    fn view(&self) -> ObjectView {
        self.state.view()
    }

    fn log_time(&self) -> LogTime {
        self.liveness.clocks.log_time(&self.raft.metrics().borrow_watched())
    }

    fn allow_formats(&self, formats: u32) {
        self.liveness.clocks.log.allow_formats(formats);
    }

    fn status(&self) -> watch::Receiver<ShardStatus> {
        self.status.clone()
    }

    fn close(&self) -> BoxFuture<'static, ()> {
        let (router, group) = (self.router.clone(), self.group);
        let (raft, stop) = (self.raft.clone(), self.stop.clone());
        let tasks = self.tasks.clone();
        Box::pin(async move {
            if !stop.is_cancelled() {
                stop.cancel();
                // Stops both inboxes once they have handled their queued requests.
                router.unregister(group);
            }
            if let Err(error) = raft.shutdown().await {
                tracing::error!(%group, %error, "openraft did not stop cleanly");
            }
            let tasks = std::mem::take(&mut *tasks.lock().unpoisoned());
            for task in tasks {
                if let Err(error) = task.await {
                    tracing::error!(%group, %error, "replica task failed");
                }
            }
            router.room().catches_up(group);
        })
    }
}

impl<R: Runtime> fmt::Debug for RaftShard<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role: Role = self.status.borrow().role;
        f.debug_struct("RaftShard")
            .field("group", &self.group)
            .field("replica", &self.replica)
            .field("role", &role)
            .finish_non_exhaustive()
    }
}
