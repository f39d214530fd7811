//! Options of a Raft shard: timing, batching, budgets and snapshot thresholds.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::planted::{Bug, planted};
use crate::{Error, Result};

/// How a leader confirms its leadership before a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReadMode {
    /// Uses the leader's lease: a majority has recently promised not to vote. Requires clocks whose rates
    /// differ by less than 10% and that keep running while the machine is paused. Falls back to `Index`
    /// without a lease.
    #[default]
    Lease,
    /// Uses one round trip to a quorum per batch of reads (Raft §6.4, ReadIndex). Does not depend on clocks.
    Index,
}

/// Returns the part of a follower's promise that the leader relies on.
pub(super) fn lease_of(promise: Duration) -> Duration {
    promise * 3 / 4
}

/// Options of a Raft shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RaftShardOptions {
    /// Interval between the heartbeats of a node. Must be the same for all replicas of a node.
    pub heartbeat: Duration,
    /// Minimum election timeout: the time without a leader after which a replica campaigns.
    pub election_min: Duration,
    /// Maximum election timeout. A follower also promises its leader not to vote for this long after each
    /// message.
    pub election_max: Duration,
    /// Time without a message of its own after which a group is reported as hibernating.
    pub hibernate_after: Duration,
    /// Maximum number of a node's replicas that campaign concurrently; the others wait. Must be the same for
    /// all replicas of a node.
    pub seekers: usize,
    /// How linearizable reads are confirmed. A replica that reads by `Index` still honours the leases of the others.
    pub reads: ReadMode,
    /// Timeout of a membership change. The outcome of a change that times out is unknown.
    pub deadline: Duration,
    /// Timeout of writes and barriers. Must exceed any deadline that their callers can request.
    pub request_deadline: Duration,
    /// Maximum bytes of in-flight commands in this shard. Further commands are rejected as busy.
    pub inflight_bytes: u64,
    /// Maximum number of commands in one log entry.
    pub batch_commands: usize,
    /// Bytes of commands at which a log entry is full. A single command always fits.
    pub batch_bytes: usize,
    /// Maximum number of log entries that are proposed but not yet applied.
    pub batches_inflight: usize,
    /// How long the state machine retains responses by request id.
    pub rid_window: Duration,
    /// Applied log entries after which a snapshot is taken and the log purged.
    pub snapshot_entries: u64,
    /// Applied bytes after which a snapshot is taken and the log purged.
    pub snapshot_bytes: u64,
    /// Number of log entries retained behind a snapshot, for slightly lagging followers.
    pub keep_entries: u64,
    /// Maximum bytes of log entries in flight to one follower.
    pub window_bytes: usize,
    /// Whether this replica's log may be missing acknowledged entries because its machine stopped before they
    /// were synced. The replica neither votes nor campaigns until it has caught up with a leader, or until
    /// [`super::RaftShard::vote_incomplete`] is called. A sole replica continues immediately.
    #[serde(skip)]
    pub incomplete: bool,
    /// The largest `election_max` that this replica used shortly before this start. The replica honors the
    /// promises that it made then, even if `election_max` is now lower.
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
            batches_inflight: odgm_shard_protocol::pace::MAX_DEPTH,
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
    /// Returns the longest lease that this replica uses as leader. A follower that promises less shortens it.
    pub(super) fn lease(&self) -> Duration {
        lease_of(self.election_max)
    }

    /// Returns the time without a message from the leader after which a replica considers itself leaderless.
    /// By then the others could have elected a new leader and notified it.
    pub(super) fn leaderless_timeout(&self) -> Duration {
        self.election_max * 2
    }

    /// Returns how long after startup a replica abstains from elections, because a lease that it may have
    /// granted earlier is not persisted.
    pub(super) fn vote_delay(&self) -> Duration {
        let earlier =
            if planted(Bug::ForgetEarlierPromise) { Duration::ZERO } else { self.earlier_election_max };
        self.election_max.max(earlier) * 11 / 10
    }

    /// Rejects invalid combinations of values.
    ///
    /// # Errors
    /// [`Error::Invalid`], naming the option and its allowed values.
    pub fn validate(&self) -> Result<()> {
        let refuse = |what: &str| Err(Error::Invalid(what.to_owned()));
        if self.heartbeat < Duration::from_millis(10) {
            return refuse("raft.heartbeat must be at least 10ms");
        }
        if self.election_min < self.heartbeat * 2 {
            return refuse("raft.election must start at two heartbeats or more");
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
