//! Replication: when a command is applied. Each kind is one module; the kind is matched once, in
//! [`ShardFactory`].

pub mod basic;
mod disk_policy;
mod factory;
mod log_clock;
pub mod mst;
pub(crate) mod queue;
pub mod raft;
mod rid_window;
mod room;
pub mod volume;

use std::fmt::Debug;
use std::sync::Arc;

use odgm_transport::timer::BoxFuture;
use tokio::sync::watch;

use crate::Result;
use crate::object::{NodeId, ReplicaId};
use crate::state::{Change, Command, ObjectView, Outcome, Position};

pub use disk_policy::{DiskFacts, DiskPolicy, DiskReport, Reclaim};
pub use factory::{Opened, ReplicaParts, ShardFactory};
pub use log_clock::{ClockStep, LogTime};
pub use queue::WriteOptions;
pub use room::{Allowance, Room};

/// The role of this replica in its shard, as far as it knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// It serves: it may take commands and answer linearizable reads.
    Serving,
    /// Another replica serves.
    Following,
    /// No replica is known to serve.
    Leaderless,
    /// It stopped, by order or by a failure.
    Stopped,
}

/// The status of a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardStatus {
    /// What this replica is.
    pub role: Role,
    /// The node that serves.
    pub serving: Option<NodeId>,
    /// The current term; 0 for kinds without one.
    pub term: u64,
    /// The replicas that vote, with their nodes.
    pub voters: Vec<(ReplicaId, NodeId)>,
    /// The replicas that only learn, with their nodes.
    pub learners: Vec<(ReplicaId, NodeId)>,
    /// The last entry applied here.
    pub applied: Option<Position>,
    /// The last entry in the log here.
    pub last_log_index: Option<u64>,
    /// The last entry purged here.
    pub purged_log_index: Option<u64>,
    /// The last snapshot's index.
    pub snapshot_index: Option<u64>,
    /// Why it stopped.
    pub failure: Option<String>,
}

impl ShardStatus {
    /// Before anything is known.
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

/// What a kind of replication can do beyond writes and local reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capabilities {
    /// Reads that see everything that was acknowledged before them, by anyone.
    pub linearizable: bool,
    /// Numbers of each object that are the same on every replica: its first revision and its count of changes.
    pub object_numbers: bool,
    /// Which replicas do the upkeep.
    pub maintained_by: MaintainedBy,
}

/// Which replicas do the upkeep of a shard: expiry, history, indexes and settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MaintainedBy {
    /// The serving one for all: its commands are applied on every replica.
    ServingReplica,
    /// Each its own settings, history and indexes, since each has its own order of changes. Only the serving one deletes
    /// expired keys: that is one change for all.
    EachReplica,
}

/// Gets the changes of each applied batch, in order, on every replica, after they became visible.
/// Called where commands are applied: it must not block.
pub type ChangeSink = Arc<dyn Fn(Vec<Change>) + Send + Sync>;

/// One replica of a shard, whatever its kind.
pub trait ShardState: Send + Sync + Debug {
    /// Proposes a command; completes when it is durable as the kind promises, and applied here.
    /// Dropping the future does not take the command back.
    ///
    /// # Errors
    /// [`crate::Error::Unsupported`]: this kind cannot do it. [`crate::Error::NotLeader`] and [`crate::Error::Busy`]: nothing happened.
    /// [`crate::Error::Unavailable`] and [`crate::Error::Timeout`]: unknown; repeat it with the same request id.
    fn write(&self, command: Command) -> BoxFuture<'static, Result<Outcome>>;

    /// Completes when a view taken afterwards holds everything that was acknowledged, by anyone,
    /// before this call began; for a kind without linearizable reads, by this replica.
    fn read_barrier(&self) -> BoxFuture<'static, Result<()>>;

    /// What this kind of replication can do.
    fn capabilities(&self) -> Capabilities;

    /// The present state of this replica.
    fn view(&self) -> ObjectView;

    /// The time by which keys end here, now.
    fn log_time(&self) -> LogTime;

    /// Role and bounds, as they change.
    fn status(&self) -> watch::Receiver<ShardStatus>;

    /// Stops serving and waits until nothing of the shard runs any more.
    fn close(&self) -> BoxFuture<'static, ()>;
}
