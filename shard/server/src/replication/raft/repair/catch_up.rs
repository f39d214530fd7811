//! A replica's catch-up progress since startup, and the controls that the node uses until it has caught up.

use odgm_storage::unpoisoned::Unpoisoned;
use openraft_rt::WatchReceiver;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::fork::Fork;
use super::incomplete::{Part, Trust};
use crate::replication::ShardState;
use crate::replication::raft::heartbeats::older_nodes;
use crate::replication::raft::shard::RaftShard;
use crate::replication::raft::status;
use crate::runtime::Runtime;
use crate::state::Position;

impl<R: Runtime> RaftShard<R> {
    /// Returns whether this replica has followed a leader, or been the leader, and applied everything
    /// committed by then. Until then, the loss of another replica may cost the group its majority.
    pub fn has_caught_up(&self) -> bool {
        self.recovery.check(&*self.raft.metrics().borrow_watched())
    }

    /// Returns the catch-up progress: the last applied index and the target index. Returns `None` until a
    /// leader has been heard from.
    pub fn catching_up(&self) -> Option<(u64, u64)> {
        let target = *self.recovery.target.get()?;
        Some((self.applied().map_or(0, |at| at.index), target))
    }

    /// Returns whether this replica may still lack entries that it acknowledged; see
    /// [`crate::replication::raft::RaftShardOptions::incomplete`].
    pub fn is_incomplete(&self) -> bool {
        (self.options.incomplete || self.recovery.trust() != Trust::Any) && !self.has_caught_up()
    }

    /// Returns the last entry of this replica.
    pub fn last_entry(&self) -> Option<Position> {
        self.log.state().last.max(self.applied())
    }

    /// Lets an incomplete replica vote anyway. Used when no majority of complete replicas can form; the
    /// missing entries may be lost permanently.
    pub fn vote_incomplete(&self) {
        self.follow_from(Position { term: 0, index: 0 });
        self.recovery.raise(Part::Votes);
    }

    /// Like [`RaftShard::vote_incomplete`], but also lets the replica campaign. Used for the replica that
    /// lacks the fewest entries.
    pub fn campaign_incomplete(&self) {
        self.follow_from(Position { term: 0, index: 0 });
        self.recovery.raise(Part::Campaigns);
    }

    /// Takes a running replica out of its group because its data directory turned out to be an older copy;
    /// see [`VolumeGuard::rejoin`](crate::replication::volume::VolumeGuard::rejoin). Returns `false` and
    /// changes nothing if it is too late: since startup, the replica has caught up with a leader or been the
    /// leader.
    pub fn set_restored(&self) -> bool {
        if self.has_caught_up() || !self.recovery.set_restored() {
            return false;
        }
        self.stop_campaigning();
        let (raft, recovery) = (self.raft.clone(), self.recovery.clone());
        let waking = older_nodes::wake_until_caught_up(raft.clone(), self.liveness.clone(), recovery.clone());
        let rejoining = async move {
            futures_util::future::join(recovery.follow(raft), waking).await;
        };
        let stop = self.stop.clone();
        self.tasks.lock().unpoisoned().push(R::spawn(async move {
            let _ = stop.run_until_cancelled(rejoining).await;
        }));
        true
    }

    /// Returns whether this replica was restored and does not follow a leader yet.
    pub(crate) fn awaits_leader(&self) -> bool {
        self.recovery.trust() == Trust::Unconfirmed
    }

    /// Lets a restored replica follow a confirmed leader whose log ends at `last`, and all later leaders.
    pub(crate) fn follow_from(&self, last: Position) {
        self.recovery.follow_from(last);
    }

    /// Returns the end of the log if this replica is the leader and a quorum confirms its leadership.
    pub(crate) async fn confirmed_end(&self) -> Option<Position> {
        if !self.serves() {
            return None;
        }
        self.read_barrier().await.ok()?;
        self.last_entry()
    }

    /// Waits for the next proof that the history of the group has forked.
    pub(crate) async fn next_fork(&self) -> Fork {
        self.forks.next().await
    }

    /// Stops this replica from following and voting: the group has abandoned its history.
    pub(crate) fn set_forked(&self) {
        self.recovery.set_forked();
        self.stop_campaigning();
    }

    /// Applies a lowered [`Part`] now, instead of at the next node heartbeat.
    fn stop_campaigning(&self) {
        self.liveness.evaluate(&mut 0);
        status::switch_elections(&self.raft, &self.liveness);
    }

    /// Returns the last log entry at the time the replica started.
    pub(crate) fn last_entry_at_start(&self) -> Option<Position> {
        self.forks.last_at_start
    }

    /// Waits until the replica has caught up and has applied this index, or stops.
    pub(crate) async fn wait_for_commit(&self, index: u64) {
        let mut metrics = self.raft.metrics();
        loop {
            let has_caught_up = self.recovery.check(&*metrics.borrow_and_update());
            let is_applied = self.applied().is_some_and(|at| at.index >= index);
            if (has_caught_up && is_applied) || metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns a hash of an entry's term and payload, or `None` if the entry is not in the log.
    pub(crate) async fn entry_hash(&self, index: u64) -> Option<u64> {
        let log = self.log.clone();
        R::blocking(move || {
            let entry = log.read(index, index.checked_add(1)?, u64::MAX).ok()?.pop()?;
            (entry.position.index == index).then(|| xxh3_64_with_seed(&entry.payload, entry.position.term))
        })
        .await
    }
}
