//! How far a replica has come since its start, as the node sees it, and what the node has it do before it has caught up.

use odgm_storage::unpoisoned::Unpoisoned;
use openraft_rt::WatchReceiver;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::fork::Fork;
use super::recovery::{Part, Trust};
use super::shard::RaftShard;
use super::waking;
use crate::replication::ShardState;
use crate::runtime::Runtime;
use crate::state::Position;

impl<R: Runtime> RaftShard<R> {
    /// Whether this replica has once followed a leader, or led, and applied all that was committed by then. Before
    /// that the loss of another replica may cost the group its majority.
    pub fn has_caught_up(&self) -> bool {
        self.recovery.check(&*self.raft.metrics().borrow_watched())
    }

    /// How far a replica that has not caught up has come: the last entry applied, and the one that it must reach;
    /// `None` while no leader was heard.
    pub fn catching_up(&self) -> Option<(u64, u64)> {
        let target = *self.recovery.target.get()?;
        Some((self.applied().map_or(0, |at| at.index), target))
    }

    /// Whether this replica may still lack entries that it acknowledged: see [`super::RaftShardOptions::incomplete`].
    pub fn is_incomplete(&self) -> bool {
        (self.options.incomplete || self.recovery.trust() != Trust::Any) && !self.has_caught_up()
    }

    /// The last entry that this replica has.
    pub fn last_entry(&self) -> Option<Position> {
        self.log.state().last.max(self.applied())
    }

    /// Has an incomplete replica vote all the same: for when no majority of complete replicas can come, so that what
    /// is missing here may be lost for good.
    pub fn vote_incomplete(&self) {
        self.follow_from(Position { term: 0, index: 0 });
        self.recovery.raise(Part::Votes);
    }

    /// As [`RaftShard::vote_incomplete`], and has it campaign: for the replica that lacks least.
    pub fn campaign_incomplete(&self) {
        self.follow_from(Position { term: 0, index: 0 });
        self.recovery.raise(Part::Campaigns);
    }

    /// Takes a running replica out of its group, because its data directory turned out to be an earlier copy: see
    /// [`VolumeGuard::rejoin`](crate::replication::volume::VolumeGuard::rejoin). Returns `false`, and changes nothing, if it
    /// is too late for that: the replica has caught up with a leader, or led, since its start.
    pub fn set_restored(&self) -> bool {
        if self.has_caught_up() || !self.recovery.set_restored() {
            return false;
        }
        self.raft.runtime_config().elect(false);
        let (raft, recovery, votes_from) = (self.raft.clone(), self.recovery.clone(), self.votes_from);
        let waking =
            waking::wake_until_caught_up(self.hibernation.clone(), recovery.clone(), self.options.patience());
        let rejoining = async move {
            let electing = async {
                if let Some(start) = votes_from {
                    R::sleep_until(start).await;
                }
                recovery.campaigns().await;
                raft.runtime_config().elect(true);
            };
            futures_util::future::join3(recovery.follow(raft.clone()), electing, waking).await;
        };
        let stop = self.stop.clone();
        self.tasks.lock().unpoisoned().push(R::spawn(async move {
            let _ = stop.run_until_cancelled(rejoining).await;
        }));
        true
    }

    /// Whether this replica was restored, and follows no leader yet.
    pub(crate) fn awaits_leader(&self) -> bool {
        self.recovery.trust() == Trust::Unconfirmed
    }

    /// Lets a restored replica follow a confirmed leader whose log ends at `last`, and all later leaders.
    pub(crate) fn follow_from(&self, last: Position) {
        self.recovery.follow_from(last);
    }

    /// The end of the log, if this replica leads and a quorum confirms that.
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
        self.raft.runtime_config().elect(false);
    }

    /// The last entry of the log when the replica started.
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

    /// A hash of the term and payload of an entry; `None` when it is not in the log.
    pub(crate) async fn entry_hash(&self, index: u64) -> Option<u64> {
        let log = self.log.clone();
        R::blocking(move || {
            let entry = log.read(index, index.checked_add(1)?, u64::MAX).ok()?.pop()?;
            (entry.position.index == index).then(|| xxh3_64_with_seed(&entry.payload, entry.position.term))
        })
        .await
    }
}
