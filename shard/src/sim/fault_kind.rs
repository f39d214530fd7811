//! The kinds of faults that a run can meet.

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// Messages take long.
    Latency,
    /// Messages between nodes are lost.
    Loss,
    /// Messages between nodes arrive twice.
    Duplication,
    /// Messages between nodes overtake each other.
    Reordering,
    /// Two sides do not hear each other.
    Partition,
    /// One hears the other, and not the other way.
    AsymmetricPartition,
    /// Two nodes do not hear each other, and everybody else does.
    PartialPartition,
    /// The power goes: what was not synced is lost.
    PowerLoss,
    /// The power goes in the midst of a call of the disk: a part of what it writes may stay.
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
    /// A call of the disk fails.
    DiskError,
    /// No file can grow for a while.
    DiskFull,
    /// Each fsync takes long.
    SlowDisk,
    /// The leader transfers its leadership.
    Transfer,
    /// A snapshot is taken, and the log purged behind it.
    Snapshot,
    /// A node loses its disk and is rebuilt as another replica.
    Rebuild,
    /// A leader loses sight of one follower, and later of all, while the others restart.
    LeaderCutOff,
    /// Wall clocks are an hour off for a while, and are set right: of one node, or of all.
    ClockSet,
    /// Nobody asks for anything for a while: the groups hibernate.
    Idle,
    /// The answers to a leader are held back, and arrive after it was cut off.
    HeldAnswers,
    /// The process is frozen, and its monotonic clock stops meanwhile.
    Suspend,
    /// Each process has its own heartbeat interval and election timeout.
    MixedTiming,
    /// A node starts on an earlier copy of its disk.
    RestoredVolume,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Kind; 27] = [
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
    ];
}
