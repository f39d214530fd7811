//! The margins: how much of a file system each kind of write leaves free.
//!
//! A write that can be rejected or retried stops earlier than one that cannot, and leaves the remaining space
//! to it. As a file system fills, writes therefore stop from the bottom of the table to the top, and deletes
//! stop last.

const MIB: u64 = 1 << 20;

/// An amount of the two things that a file system runs out of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Space {
    /// Bytes.
    pub bytes: u64,
    /// Files and directories.
    pub inodes: u64,
}

impl Space {
    /// The space of a file system that does not report its usage.
    pub const UNLIMITED: Space = Space { bytes: u64::MAX, inodes: u64::MAX };

    /// Returns an amount of bytes, with no inodes.
    pub const fn bytes(bytes: u64) -> Space {
        Space { bytes, inodes: 0 }
    }

    /// Returns an amount of inodes, with no bytes.
    pub const fn inodes(inodes: u64) -> Space {
        Space { bytes: 0, inodes }
    }

    /// Returns whether this is at least `needed`, in both bytes and inodes.
    pub const fn covers(self, needed: Space) -> bool {
        self.bytes >= needed.bytes && self.inodes >= needed.inodes
    }

    /// Returns the saturating sum.
    #[must_use]
    pub const fn plus(self, other: Space) -> Space {
        Space {
            bytes: self.bytes.saturating_add(other.bytes),
            inodes: self.inodes.saturating_add(other.inodes),
        }
    }

    /// Returns the saturating difference.
    #[must_use]
    pub const fn minus(self, other: Space) -> Space {
        Space {
            bytes: self.bytes.saturating_sub(other.bytes),
            inodes: self.inodes.saturating_sub(other.inodes),
        }
    }
}

/// A kind of write, ordered by the space that it leaves free.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Margin {
    /// A batch of the data layer. It waits.
    Batch,
    /// A memtable flush, which waits; and any command, including a delete, which is rejected.
    Flush,
    /// A step of a merge. It is abandoned, and repeated later.
    Merge,
    /// A snapshot file, a checkpoint or an import. It fails, and can start again.
    Snapshot,
    /// Any log entry from a leader, and a segment for a log that cannot continue otherwise. Below this margin the disk is
    /// full, and the ballast is released.
    Log,
    /// Values that other nodes have accepted, and new replicas. Less than for clients, since disks of the same size do not
    /// fill at the same moment.
    Replication,
    /// Values from clients, spare log segments, and snapshots from a leader.
    Client,
    /// Values from clients after they were refused. The distance to [`Margin::Client`] keeps the state from flapping.
    Resume,
}

/// The margins, in the order of [`Margin`].
const TABLE: [(Margin, Space); 8] = [
    (Margin::Batch, Space { bytes: MIB, inodes: 0 }),
    (Margin::Flush, Space { bytes: 2 * MIB, inodes: 16 }),
    (Margin::Merge, Space { bytes: 4 * MIB, inodes: 32 }),
    (Margin::Snapshot, Space { bytes: 6 * MIB, inodes: 80 }),
    (Margin::Log, Space { bytes: 8 * MIB, inodes: 96 }),
    (Margin::Replication, Space { bytes: 12 * MIB, inodes: 160 }),
    (Margin::Client, Space { bytes: 16 * MIB, inodes: 192 }),
    (Margin::Resume, Space { bytes: 24 * MIB, inodes: 256 }),
];

// Compile-time check that the rows are in order and that each margin exceeds the previous one.
const _: () = {
    let mut row = 1;
    while row < TABLE.len() {
        let ((_, before), (margin, space)) = (TABLE[row - 1], TABLE[row]);
        assert!(margin as usize == row && space.bytes > before.bytes && space.inodes > before.inodes);
        row += 1;
    }
};

impl Margin {
    /// Returns the space that this kind of write leaves free.
    pub const fn space(self) -> Space {
        TABLE[self as usize].1
    }
}
