//! Options of a Raft shard: timing, batches, budgets, and when it takes a snapshot.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::planted::{Bug, planted};
use crate::{Error, Result};

/// How a leader makes sure that it still leads before it reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReadMode {
    /// By its lease: a majority has recently promised to give no vote. Needs clocks whose rates differ by less than a
    /// tenth, and that keep running while the machine is paused. Without a lease, as `Index`.
    #[default]
    Lease,
    /// By a round to a quorum for each batch of reads (Raft §6.4, ReadIndex): needs no clock.
    Index,
}

/// The part of a follower's promise that its leader relies on.
pub(super) fn lease_of(promise: Duration) -> Duration {
    promise * 3 / 4
}

/// How a Raft shard behaves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RaftShardOptions {
    /// How often a leader tells its followers that it lives. Stretch it with the number of shards.
    pub heartbeat: Duration,
    /// The shortest time without a leader after which a replica campaigns.
    pub election_min: Duration,
    /// The longest. A follower also promises its leader to give no vote for this long after each message.
    pub election_max: Duration,
    /// After how long without a write or a linearizable read a group hibernates.
    pub hibernate_after: Duration,
    /// How many replicas of a node stand for election at a time; the others wait. The same for all replicas of a node.
    pub seekers: usize,
    /// How linearizable reads are confirmed. A replica that reads by `Index` still honours the leases of the others.
    pub reads: ReadMode,
    /// After how long a change of membership gives up; its outcome is unknown then.
    pub deadline: Duration,
    /// The same for writes and barriers. Longer than what their callers may ask for, where those have deadlines.
    pub request_deadline: Duration,
    /// Bytes of commands that may be under way in this shard; more is refused as busy.
    pub inflight_bytes: u64,
    /// The most commands in one log entry.
    pub batch_commands: usize,
    /// Bytes of commands after which a log entry is full; one command always fits.
    pub batch_bytes: usize,
    /// How many log entries may be proposed and not yet applied.
    pub batches_inflight: usize,
    /// How long the state machine remembers answers by request id.
    pub rid_window: Duration,
    /// Applied log entries after which a snapshot is taken and the log purged.
    pub snapshot_entries: u64,
    /// Applied bytes after which a snapshot is taken and the log purged.
    pub snapshot_bytes: u64,
    /// Log entries kept behind a snapshot, for followers that lag a little.
    pub keep_entries: u64,
    /// Bytes of log entries that may be under way to one follower.
    pub window_bytes: usize,
    /// This replica's log may lack entries that it acknowledged: they were not synced, and its machine stopped. It gives
    /// no vote and does not stand for election until it has caught up with a leader, or until
    /// [`super::RaftShard::vote_incomplete`]. A single replica continues at once.
    #[serde(skip)]
    pub incomplete: bool,
    /// The longest `election_max` that this replica ran with shortly before its start. It keeps the promises that it made
    /// then, also when `election_max` is lower now.
    #[serde(skip)]
    pub earlier_election_max: Duration,
}

impl Default for RaftShardOptions {
    fn default() -> Self {
        RaftShardOptions {
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(400),
            election_max: Duration::from_millis(600),
            hibernate_after: Duration::from_secs(5),
            seekers: 32,
            reads: ReadMode::default(),
            deadline: Duration::from_secs(10),
            request_deadline: Duration::from_secs(10),
            inflight_bytes: 64 << 20,
            batch_commands: 1024,
            batch_bytes: 1 << 20,
            batches_inflight: 2,
            rid_window: Duration::from_secs(60),
            snapshot_entries: 100_000,
            snapshot_bytes: 64 << 20,
            keep_entries: 5_000,
            window_bytes: 4 << 20,
            incomplete: false,
            earlier_election_max: Duration::ZERO,
        }
    }
}

impl RaftShardOptions {
    /// The longest lease that this replica uses as a leader. A follower that promises less shortens it.
    pub(super) fn lease(&self) -> Duration {
        lease_of(self.election_max)
    }

    /// After how long without a message from its leader a replica calls itself leaderless: by then the others could elect
    /// a new leader, and tell it.
    pub(super) fn patience(&self) -> Duration {
        self.election_max * 2
    }

    /// How long after its start a replica takes no part in elections: the lease that it may have granted before is not on
    /// disk.
    pub(super) fn vote_delay(&self) -> Duration {
        let earlier =
            if planted(Bug::ForgetEarlierPromise) { Duration::ZERO } else { self.earlier_election_max };
        self.election_max.max(earlier) * 11 / 10
    }

    /// Refuses values that cannot work together.
    ///
    /// # Errors
    /// [`Error::Invalid`] names the option and what is allowed.
    pub fn validate(&self) -> Result<()> {
        let refuse = |what: &str| Err(Error::Invalid(what.to_owned()));
        if self.heartbeat < Duration::from_millis(10) {
            return refuse("raft.heartbeat must be at least 10ms");
        }
        if self.election_min < self.heartbeat * 2 {
            return refuse("raft.election must begin at two heartbeats or more");
        }
        if self.election_max <= self.election_min {
            return refuse("raft.election must be a range, such as 400ms..600ms");
        }
        let positive = [
            self.inflight_bytes > 0,
            self.batch_commands > 0,
            self.batch_bytes > 0,
            self.batches_inflight > 0,
            self.snapshot_entries > 0,
            self.snapshot_bytes > 0,
            self.window_bytes > 0,
            !self.deadline.is_zero() && !self.request_deadline.is_zero(),
        ];
        if positive.contains(&false) {
            return refuse("the counts, sizes and deadlines of a raft shard must not be 0");
        }
        Ok(())
    }
}
