//! Replication decides when a command is applied. Each kind is one module; [`ShardFactory`] is the only place
//! that dispatches on the kind.

pub mod basic;
mod disk_budget;
mod disk_policy;
mod factory;
mod log_clock;
pub mod memory_policy;
pub mod mst;
pub(crate) mod queue;
pub mod raft;
pub mod reclaim_order;
mod rid_window;
pub mod salvage;
pub mod timeline;
pub mod volume;

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::{NodeId, ObjectKey, ReplicaId, Value};
use odgm_transport::timer::BoxFuture;
use tokio::sync::watch;

use crate::Result;
use crate::state::{Change, Command, ObjectView, Outcome, Position};

pub use crate::state::ClockStep;
pub use disk_budget::{Allowance, Room};
pub use disk_policy::{DiskFacts, DiskPolicy, DiskReport, Reclaim, stuck_for_space};
pub use factory::{Opened, ReplicaParts, ShardFactory};
pub use log_clock::LogTime;
pub(crate) use log_clock::WallSteps;
pub use queue::WriteOptions;

/// The role of this replica in its shard, as far as it knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// This replica is serving: it may accept commands and answer linearizable reads.
    Serving,
    /// Another replica is serving.
    Following,
    /// No replica is known to be serving.
    Leaderless,
    /// This replica has stopped, on request or because of a failure.
    Stopped,
}

/// The status of a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardStatus {
    /// The role of this replica.
    pub role: Role,
    /// The serving node.
    pub serving: Option<NodeId>,
    /// The current term; 0 for kinds without one.
    pub term: u64,
    /// The voting replicas, with their nodes.
    pub voters: Vec<(ReplicaId, NodeId)>,
    /// The learners, with their nodes.
    pub learners: Vec<(ReplicaId, NodeId)>,
    /// The last entry applied locally.
    pub applied: Option<Position>,
    /// The last entry in the local log.
    pub last_log_index: Option<u64>,
    /// The last entry purged from the local log.
    pub purged_log_index: Option<u64>,
    /// The last snapshot's index.
    pub snapshot_index: Option<u64>,
    /// The failure that stopped the replica.
    pub failure: Option<String>,
}

impl ShardStatus {
    /// Returns the initial status, before anything is known.
    pub(crate) fn unknown() -> Self {
        ShardStatus {
            role: Role::Leaderless,
            serving: None,
            term: 0,
            voters: Vec::new(),
            learners: Vec::new(),
            applied: None,
            last_log_index: None,
            purged_log_index: None,
            snapshot_index: None,
            failure: None,
        }
    }
}

/// The features that a kind of replication supports beyond writes and local reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capabilities {
    /// Whether reads can see every write previously acknowledged by any replica.
    pub linearizable: bool,
    /// Whether each object's first revision and version are the same on every replica.
    pub object_numbers: bool,
    /// The replicas that perform maintenance.
    pub maintained_by: MaintainedBy,
}

/// The replicas that perform a shard's maintenance: expiry, history, indexes and settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MaintainedBy {
    /// The serving replica, on behalf of all: its commands are applied on every replica.
    ServingReplica,
    /// Each replica maintains its own settings, history and indexes, because each has its own order of
    /// changes. Only the serving replica deletes expired keys, because that change applies to all replicas.
    EachReplica,
}

/// Receives the changes of each applied batch, in order, on every replica, after they become visible and before
/// their outcomes are reported. It is called on the apply path and must not block.
pub type ChangeSink = Arc<dyn Fn(Vec<Change>) + Send + Sync>;

/// Receives the writes of other replicas that may make no change on this one, with their keys and times: the values that
/// it has no disk space for, and all deletes, since it may never have had their keys. It must not block.
pub type SkipSink = Arc<dyn Fn(&ObjectKey, Option<&Value>, u64) + Send + Sync>;

/// How a replica has followed a replicated log since it started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Replay {
    /// Whether it has applied everything that was committed before it started.
    pub has_caught_up: bool,
    /// Whether it receives commits from a leader. Its status may show this only after it has applied them.
    pub is_following: bool,
    /// The uptime at which it last installed a snapshot, whose changes no [`ChangeSink`] receives.
    pub snapshot_installed: Option<Duration>,
    /// Its estimate of the current log time, NTP64, which a wall clock that is ahead does not advance.
    pub log_time: u64,
}

/// Returns the refusal of a [stale](ShardState::is_stale) write.
pub(crate) fn just_resumed() -> crate::Error {
    crate::Error::Busy("this node has just resumed after a pause")
}

/// One replica of a shard, of any kind.
pub trait ShardState: Send + Sync + Debug {
    /// Proposes a command. Completes when the command is as durable as the kind guarantees and has been
    /// applied locally. Dropping the future does not cancel the command.
    ///
    /// # Errors
    /// [`crate::Error::Unsupported`], [`crate::Error::NotLeader`] and [`crate::Error::Busy`]: no effect.
    /// [`crate::Error::Unavailable`] and [`crate::Error::Timeout`]: outcome unknown; retry with the same `rid`.
    fn write(&self, command: Command) -> BoxFuture<'static, Result<Outcome>>;

    /// Completes once any subsequent view contains every write acknowledged by any replica before this call
    /// began. For kinds without linearizable reads, this covers only writes acknowledged by this replica.
    fn read_barrier(&self) -> BoxFuture<'static, Result<()>>;

    /// Returns the capabilities of this kind of replication.
    fn capabilities(&self) -> Capabilities;

    /// Returns a view of this replica's current state.
    fn view(&self) -> ObjectView;

    /// Returns the current log time, by which keys expire on this replica.
    fn log_time(&self) -> LogTime;

    /// Allows the replica to use these formats, which all nodes can read.
    fn allow_formats(&self, _formats: u32) {}

    /// Returns a receiver for changes of the role and log bounds.
    fn status(&self) -> watch::Receiver<ShardStatus>;

    /// Returns whether the replica must not answer clients, because its data is wrong or its disk is stalled. The
    /// status changes whenever this does.
    fn is_withdrawn(&self) -> bool {
        false
    }

    /// Returns whether a write that arrived at this uptime may have waited while the process was paused, and could
    /// undo a later write of another replica.
    fn is_stale(&self, _arrived: Duration) -> bool {
        false
    }

    /// Returns whether the process was paused, and it is still unknown if that makes writes [stale](Self::is_stale).
    fn has_unjudged_pause(&self, _now: Duration) -> bool {
        false
    }

    /// Returns whether this replica, which writes without the others, is about to hand the partition over.
    fn has_successor(&self) -> bool {
        false
    }

    /// Returns whether the replica on this node writes without the others, is reachable, and is not about to stop.
    fn can_write_alone(&self, _node: NodeId) -> bool {
        false
    }

    /// Returns the last uptime at which a replica that writes without the others was unreachable, so that this one may
    /// have missed its writes.
    fn last_cut_off(&self) -> Option<Duration> {
        None
    }

    /// Sets the receiver of the writes that this replica skips. Only one that writes without the others skips any.
    fn report_skipped(&self, _sink: SkipSink) {}

    /// Returns whether this replica follows another, but still stores plain puts, because that one may not receive
    /// them yet. The status changes whenever this does.
    fn is_yielding(&self) -> bool {
        false
    }

    /// Returns the timing of the recent log entries, if this kind has a replicated log.
    fn timeline(&self) -> Option<&timeline::Timeline> {
        None
    }

    /// Returns how this replica has followed its log, if this kind has a replicated log. Never blocks.
    fn replay(&self) -> Option<Replay> {
        None
    }

    /// Stops serving and waits until all tasks of the shard have finished.
    fn close(&self) -> BoxFuture<'static, ()>;
}
