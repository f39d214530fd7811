//! The kinds of faults.

use clap::ValueEnum;
use serde::Serialize;

/// What can be done to a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    /// SIGKILL to the node that serves most.
    KillLeader,
    /// SIGKILL to any node.
    KillAny,
    /// SIGKILL to all nodes.
    KillAll,
    /// SIGSTOP for 1 to 15 s.
    Freeze,
    /// SIGSTOP, then SIGKILL.
    FreezeThenKill,
    /// A node without wires to the others, in both directions.
    Isolate,
    /// A node whom the others do not hear, or who does not hear them.
    IsolateOneWay,
    /// Two nodes without a wire between them.
    CutPair,
    /// Wires that take up to 300 ms.
    Delay,
    /// Wires that stall and connections that break.
    Loss,
    /// Wires that carry 10 to 100 Mbit/s, and large values on them.
    SlowLink,
    /// The leader of a partition is told to transfer its leadership.
    Transfer,
    /// SIGTERM to one node after the other, each back before the next.
    RollingRestart,
    /// Loses what a node had not synced: its disk as it was while the process stood still.
    PowerCut,
    /// Damages files of a stopped node, which then must refuse, or be repaired or replaced.
    FlippedBytes,
    /// Leaves a node no room on its disk.
    FullDisk,
    /// Writes until the disks of all nodes are full, and deletes it again.
    FillDisks,
    /// A disk that answers nothing for 5 to 20 s.
    HangingDisk,
    /// Takes a replica of each partition away, and soon has a new one made.
    Resize,
    /// The clock of a node is an hour ahead, or those of all, and is set back.
    ClockBack,
    /// 2,000 more clients connect and do nothing.
    IdleSessions,
    /// The answers to a node are held back, and arrive after it was cut off.
    HeldAnswers,
    /// SIGSTOP for 1 to 8 s, which the node's monotonic clock does not count.
    Suspend,
    /// A node restarts with other Raft timeouts, and then a leader is cut off.
    MixedTiming,
    /// A node starts on an earlier copy of its data directory.
    RestoredVolume,
}

impl Kind {
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// Whether it needs a disk of the node's own.
    pub(crate) fn needs_disk(self) -> bool {
        matches!(self, Kind::PowerCut | Kind::FullDisk | Kind::FillDisks | Kind::HangingDisk)
    }

    /// Whether it needs clocks that can be set.
    pub(crate) fn needs_clocks(self) -> bool {
        matches!(self, Kind::ClockBack | Kind::Suspend)
    }
}
