//! A replica of a Raft group as the rest of the crate sees it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use odgm_storage::log::RaftLogStorage;
use odgm_storage::snapshot::SnapshotInfo;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::timer::BoxFuture;
use openraft_rt::{Instant, WatchReceiver};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::clocks::VoterClocks;
use super::fork::ForkCheck;
use super::hibernation::Hibernation;
use super::metrics::wait_until;
use super::recovery::Recovery;
use super::state_machine::{Raft, ReplicaState};
use super::{RaftRouter, RaftShardOptions, compaction, reads};
use crate::object::{GroupId, NodeId, ReplicaId};
use crate::replication::queue::{self, Queue};
use crate::replication::{Capabilities, LogTime, MaintainedBy, Role, ShardState, ShardStatus};
use crate::runtime::{Runtime, unix_ms};
use crate::state::{Command, ObjectView, Outcome, Position};
use crate::{Error, Result};

/// How many entries a busy group has under way.
const ENTRIES_UNDER_WAY: u64 = 256;

/// How far a replica is behind, as its leader knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// The replica.
    pub replica: ReplicaId,
    /// Its last log index known to be there; `None` before its first answer.
    pub matched: Option<u64>,
    /// Entries it lacks.
    pub lag: u64,
}

impl Progress {
    /// Whether it lacks no more entries than a busy group has under way: then it can get a vote, and the group can count on
    /// it.
    pub fn has_caught_up(&self) -> bool {
        self.matched.is_some() && self.lag <= ENTRIES_UNDER_WAY
    }
}

/// One replica of a Raft group. Close it before its layers; dropped without that, it keeps running.
pub struct RaftShard<R: Runtime> {
    pub(super) group: GroupId,
    pub(super) replica: ReplicaId,
    pub(super) options: RaftShardOptions,
    /// When it begins to take part in elections.
    pub(super) votes_from: Option<R::Instant>,
    pub(super) recovery: Arc<Recovery>,
    pub(super) forks: Arc<ForkCheck<R>>,
    pub(super) hibernation: Arc<Hibernation<R>>,
    pub(super) log: Arc<dyn RaftLogStorage>,
    pub(super) raft: Raft<R>,
    pub(super) state: Arc<ReplicaState>,
    pub(super) clocks: Arc<VoterClocks<R>>,
    pub(super) started: R::Instant,
    pub(super) status: watch::Receiver<ShardStatus>,
    pub(super) writes: Queue,
    pub(super) reads: reads::Reads,
    pub(super) router: Arc<RaftRouter<R>>,
    pub(super) stop: CancellationToken,
    pub(super) tasks: Arc<Mutex<Vec<R::JoinHandle<()>>>>,
}

impl<R: Runtime> RaftShard<R> {
    /// The group.
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// This replica.
    pub fn replica(&self) -> ReplicaId {
        self.replica
    }

    /// The last entry applied here, as of now; the status may be some milliseconds older.
    pub fn applied(&self) -> Option<Position> {
        self.state.applied()
    }

    /// The status, with the bounds of the log as of now: it has a snapshot that was just taken.
    pub fn present_status(&self) -> ShardStatus {
        let published = self.status.borrow().clone();
        super::status::with_present_log(&self.raft, published)
    }

    /// Whether the group hibernates: nobody uses it, and its replicas send nothing until the next request.
    pub fn hibernates(&self) -> bool {
        self.hibernation.is_asleep()
    }

    /// Takes a snapshot of all that is applied, and purges the log behind it, but for the last entries that a
    /// follower still lacks. Completes when the snapshot is there.
    ///
    /// # Errors
    /// [`Error::Timeout`] when it was not within the options' deadline: the reason is logged.
    pub fn snapshot(&self) -> BoxFuture<'static, Result<()>> {
        self.snapshot_for(&[])
    }

    /// As [`RaftShard::snapshot`], and keeps no entries for these followers: so they are sent the snapshot.
    ///
    /// # Errors
    /// As there.
    pub fn snapshot_for(&self, followers: &[ReplicaId]) -> BoxFuture<'static, Result<()>> {
        let (raft, state, deadline) = (self.raft.clone(), self.state.clone(), self.options.deadline);
        let (keep_entries, followers) = (self.options.keep_entries, followers.to_vec());
        Box::pin(async move { compaction::compact(&raft, &state, keep_entries, &followers, deadline).await })
    }

    /// Frees disk space: as [`RaftShard::snapshot`], and removes older snapshots that nobody has read for some seconds, also
    /// those that are to be retained. A snapshot that takes room of its own is taken again, also when nothing was applied.
    ///
    /// # Errors
    /// As there.
    pub fn give_back(&self) -> BoxFuture<'static, Result<()>> {
        let (raft, before) = (self.raft.clone(), self.state.snapshots.current());
        let (taken, snapshots, started) = (self.snapshot(), self.state.snapshots.clone(), self.started);
        Box::pin(async move {
            // Without room for a new snapshot the older ones are removed all the same: that frees some.
            let taken = taken.await;
            let swept = move || {
                snapshots.sweep_soon(started.elapsed())?;
                Ok::<_, Error>(snapshots.current() == before && snapshots.takes_room()?)
            };
            if R::blocking(swept).await? {
                raft.trigger().snapshot().await.map_err(|fatal| Error::Unavailable(fatal.to_string()))?;
            }
            taken
        })
    }

    /// The portable snapshots that this replica holds, oldest first.
    ///
    /// # Errors
    /// When the store fails.
    pub fn snapshots(&self) -> BoxFuture<'static, Result<Vec<SnapshotInfo>>> {
        let snapshots = self.state.snapshots.clone();
        Box::pin(async move { Ok(R::blocking(move || snapshots.store().list()).await?) })
    }

    /// Takes a snapshot and writes its portable form, for [`RaftShard::read_snapshot`]. It stays for a minute
    /// after the last read of it, and as long as it is to be retained.
    ///
    /// # Errors
    /// As [`RaftShard::snapshot`], or when the disk refuses.
    pub fn export(&self) -> BoxFuture<'static, Result<SnapshotInfo>> {
        let taken = self.snapshot();
        let snapshots = self.state.snapshots.clone();
        Box::pin(async move {
            taken.await?;
            let created = unix_ms(R::wall_clock());
            R::blocking(move || {
                let current = snapshots.current();
                let id =
                    current.ok_or_else(|| Error::Internal("a snapshot was taken and is gone".to_owned()))?.id;
                Ok(snapshots.portable(id, created)?)
            })
            .await
        })
    }

    /// Bytes of the stored form of a snapshot from `offset` on; `None` when it is not here (any more).
    ///
    /// # Errors
    /// When the store fails.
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

    /// Waits until the entry at `index` is applied here.
    ///
    /// # Errors
    /// [`Error::Timeout`], and [`Error::Unavailable`] when the replica stops.
    pub async fn wait_applied(&self, index: u64, timeout: Duration) -> Result<()> {
        let reached = |applied: Option<u64>| applied.is_some_and(|at| at >= index);
        wait_until(&self.raft, timeout, move |metrics| reached(metrics.last_applied.map(|id| id.index))).await
    }

    /// How far the other replicas are; empty on a follower.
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

    /// The first members of the group, as openraft takes them.
    pub(super) fn members(members: BTreeMap<ReplicaId, NodeId>) -> BTreeMap<u64, super::types::Member> {
        let member =
            |(replica, node): (ReplicaId, NodeId)| (replica.0, super::types::Member { node: node.0 });
        members.into_iter().map(member).collect()
    }

    pub(super) fn serves(&self) -> bool {
        self.status.borrow().role == Role::Serving
    }

    /// The voters now, while no change is under way.
    pub(super) fn settled_voters(&self) -> Option<BTreeSet<u64>> {
        let membership = self.raft.metrics().borrow_watched().membership_config.clone();
        match membership.get_joint_config().as_slice() {
            [voters] => Some(voters.clone()),
            _ => None,
        }
    }
}

impl<R: Runtime> ShardState for RaftShard<R> {
    fn write(&self, command: Command) -> BoxFuture<'static, Result<Outcome>> {
        if self.router.refuses_commands() {
            return Box::pin(async { Err(Error::Busy("the disk of this node is full: free some space")) });
        }
        let deadline = self.options.request_deadline + queue::longest_way(&command);
        self.hibernation.note_use();
        let submitted = self.writes.submit(command);
        Box::pin(async move {
            match R::timeout(deadline, submitted?).await {
                Ok(Ok(outcome)) => outcome,
                Ok(Err(_)) => Err(Error::Unavailable("the shard stops".to_owned())),
                Err(_) => Err(Error::Timeout(deadline)),
            }
        })
    }

    fn read_barrier(&self) -> BoxFuture<'static, Result<()>> {
        self.hibernation.note_use();
        let submitted = self.reads.submit();
        let deadline = self.options.request_deadline;
        Box::pin(async move {
            match R::timeout(deadline, submitted?).await {
                Ok(Ok(confirmed)) => confirmed,
                Ok(Err(_)) => Err(Error::Unavailable("the shard stops".to_owned())),
                Err(_) => Err(Error::Timeout(deadline)),
            }
        })
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { linearizable: true, object_numbers: true, maintained_by: MaintainedBy::ServingReplica }
    }

    fn view(&self) -> ObjectView {
        self.state.view()
    }

    /// 0 until a leader knows the clocks of the others: no key expires before.
    fn log_time(&self) -> LogTime {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if !metrics.state.is_leader() {
            return self.clocks.followed();
        }
        let voters = metrics.membership_config.membership().voter_ids();
        self.clocks.log_time(metrics.id, voters).unwrap_or_default()
    }

    fn status(&self) -> watch::Receiver<ShardStatus> {
        self.status.clone()
    }

    fn close(&self) -> BoxFuture<'static, ()> {
        let (router, group) = (self.router.clone(), self.group);
        let (raft, stop) = (self.raft.clone(), self.stop.clone());
        let (tasks, hibernation) = (self.tasks.clone(), self.hibernation.clone());
        Box::pin(async move {
            hibernation.stop();
            if !stop.is_cancelled() {
                stop.cancel();
                // Ends the two inboxes once they have handled what they hold.
                router.unregister(group);
            }
            if let Err(error) = raft.shutdown().await {
                tracing::error!(%group, %error, "openraft did not stop cleanly");
            }
            let tasks = std::mem::take(&mut *tasks.lock().unpoisoned());
            for task in tasks {
                if let Err(error) = task.await {
                    tracing::error!(%group, %error, "a task of the replica failed");
                }
            }
            router.room().goes_on(group);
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
