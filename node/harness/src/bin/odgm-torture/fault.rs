//! The kinds of faults.

use clap::ValueEnum;
use serde::Serialize;

/// A fault that can be injected into a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    /// SIGKILL to the node that serves the most partitions.
    KillLeader,
    /// SIGKILL to any node.
    KillAny,
    /// SIGKILL to all nodes.
    KillAll,
    /// SIGSTOP for 1 to 15 s.
    Freeze,
    /// SIGSTOP, then SIGKILL.
    FreezeThenKill,
    /// Cuts a node off from the others, in both directions.
    Isolate,
    /// Blocks either the outgoing or the incoming traffic of a node.
    IsolateOneWay,
    /// Cuts the link between two nodes.
    CutPair,
    /// Delays links by up to 300 ms.
    Delay,
    /// Stalls links and breaks connections.
    Loss,
    /// Limits links to 10 to 100 Mbit/s and sends large values over them.
    SlowLink,
    /// Transfers the leadership of a partition.
    Transfer,
    /// SIGTERM to each node in turn, waiting for it to recover before the next.
    RollingRestart,
    /// Discards a node's unsynced writes by reverting its disk to an image taken while the process was
    /// paused.
    PowerCut,
    /// Damages files of a stopped node, which then must refuse, or be repaired or replaced.
    FlippedBytes,
    /// Leaves a node out of disk space.
    FullDisk,
    /// Writes until the disks of all nodes are full, then deletes the data.
    FillDisks,
    /// Makes a disk unresponsive for 5 to 20 s.
    HangingDisk,
    /// Removes a replica of each partition, and soon adds a new one.
    Resize,
    /// Sets the clock of one node, or of all nodes, an hour ahead and then back.
    ClockBack,
    /// Connects 2,000 additional idle clients.
    IdleSessions,
    /// Holds back the replies to a node and delivers them after it has been cut off.
    HeldAnswers,
    /// SIGSTOP for 1 to 8 s, which the node's monotonic clock does not count.
    Suspend,
    /// Restarts a node with different Raft timeouts, then cuts off a leader.
    MixedTiming,
    /// Starts a node on an earlier copy of its data directory.
    RestoredVolume,
    /// Drops all packets of a node, as when its machine loses its cable.
    DroppedPackets,
    /// Ten clients of a node request 400 MiB, and stop reading.
    SlowReaders,
    /// Routers connect, declare and withdraw keys, and leave.
    Routers,
    /// A node restarts, and another is killed as soon as the status tolerates that.
    TrustedStatus,
    /// Changes the number of partitions: to 16, to 2, and back to 4. Injected only if it is named, because the
    /// events of single partitions cannot be checked then.
    Repartition,
}

impl Kind {
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// Whether the fault requires a dedicated disk per node.
    pub(crate) fn needs_disk(self) -> bool {
        matches!(self, Kind::PowerCut | Kind::FullDisk | Kind::FillDisks | Kind::HangingDisk)
    }

    /// Whether the fault requires adjustable clocks.
    pub(crate) fn needs_clocks(self) -> bool {
        matches!(self, Kind::ClockBack | Kind::Suspend)
    }
}
