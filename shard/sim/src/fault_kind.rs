//! The kinds of faults that a run can inject.

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Kind {
    /// Messages are delayed.
    Latency,
    /// Messages between nodes are lost.
    Loss,
    /// Messages between nodes arrive twice.
    Duplication,
    /// Messages between nodes are reordered.
    Reordering,
    /// Two sets of nodes cannot reach each other.
    Partition,
    /// Messages are blocked in one direction only.
    AsymmetricPartition,
    /// Two nodes cannot reach each other, but all other nodes can reach both.
    PartialPartition,
    /// Power fails and unsynced data is lost.
    PowerLoss,
    /// Power fails during a disk operation, so part of the write may persist.
    TornWrite,
    /// The process is killed.
    Kill,
    /// All processes are killed.
    KillAll,
    /// The process is frozen for a while.
    Pause,
    /// The wall clock jumps.
    ClockJump,
    /// The clocks of a process run fast or slow.
    ClockDrift,
    /// A disk operation fails.
    DiskError,
    /// No file can grow for a while.
    DiskFull,
    /// Each fsync is slow.
    SlowDisk,
    /// The leader transfers its leadership.
    Transfer,
    /// A snapshot is taken and the log is purged up to it.
    Snapshot,
    /// A node loses its disk and is rebuilt as a new replica.
    Rebuild,
    /// A leader loses contact with one follower and later with all, while the other followers restart.
    LeaderCutOff,
    /// The wall clocks of one node or of all nodes are off by an hour for a while, then are corrected.
    ClockSet,
    /// No requests are sent for a while, so the groups hibernate.
    Idle,
    /// The replies to a leader are delayed and arrive after it was cut off.
    HeldAnswers,
    /// The process is frozen, and its monotonic clock stops meanwhile.
    Suspend,
    /// Each process has its own heartbeat interval and election timeout.
    MixedTiming,
    /// A node starts on an earlier copy of its disk.
    RestoredVolume,
    /// No disk operation of a node completes until the faults end.
    HungDisk,
    /// The data or the log of replicas on several nodes is damaged.
    Damage,
    /// After the other faults, leadership is transferred under plain puts while one link is slow.
    SlowTransfer,
    /// After the other faults, a minority of the nodes fails in several ways at once, and stays so.
    Lasting,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Kind; 31] = [
        Kind::Latency,
        Kind::Loss,
        Kind::Duplication,
        Kind::Reordering,
        Kind::Partition,
        Kind::AsymmetricPartition,
        Kind::PartialPartition,
        Kind::PowerLoss,
        Kind::TornWrite,
        Kind::Kill,
        Kind::KillAll,
        Kind::Pause,
        Kind::ClockJump,
        Kind::ClockDrift,
        Kind::DiskError,
        Kind::DiskFull,
        Kind::SlowDisk,
        Kind::Transfer,
        Kind::Snapshot,
        Kind::Rebuild,
        Kind::LeaderCutOff,
        Kind::ClockSet,
        Kind::Idle,
        Kind::HeldAnswers,
        Kind::Suspend,
        Kind::MixedTiming,
        Kind::RestoredVolume,
        Kind::HungDisk,
        Kind::Damage,
        Kind::SlowTransfer,
        Kind::Lasting,
    ];
}
