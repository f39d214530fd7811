//! Decides from a disk measurement which writes still fit. Pure functions, without I/O.
//!
//! Acknowledged data will be rewritten: memtables become tables, and tables are merged into new ones before
//! the old ones are removed. Space for that is kept free in addition to the client [`Margin`], so client
//! writes are rejected before they can use it.

use std::fmt;

use crate::disk::{Margin, Space};
use crate::log::LogSpace;

/// Maximum number of on-disk copies of a value until tables are merged: one in the log, and for both the
/// object and its history one in a journal and one in a table.
const WRITE_COPIES: u64 = 5;

/// Which writes a disk has space for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, PartialOrd, Ord)]
pub enum DiskSpaceState {
    /// All writes.
    #[default]
    Ample,
    /// Deletes, and writes that were accepted already.
    Short,
    /// Any write may fail: other programs used the reserved space.
    Full,
}

/// What a disk is running out of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Shortage {
    /// Free bytes of the file system.
    Bytes,
    /// Free inodes of the file system.
    Inodes,
    /// The file system reports enough of both, but refuses to allocate them to this process.
    Quota,
}

impl Shortage {
    /// All variants.
    pub const ALL: [Shortage; 3] = [Shortage::Bytes, Shortage::Inodes, Shortage::Quota];

    /// Returns the name used in the status, logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Shortage::Bytes => "bytes",
            Shortage::Inodes => "inodes",
            Shortage::Quota => "quota",
        }
    }
}

/// The state of the disk of a node, with its figures in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// Which writes the disk has space for.
    pub state: DiskSpaceState,
    /// Bytes that can be written.
    pub free_bytes: u64,
    /// The part of the free bytes that is reserved for data already accepted.
    pub kept_bytes: u64,
    /// The size of the disk.
    pub total_bytes: u64,
}

impl Default for DiskSpace {
    /// Returns the state of a disk that does not report its usage.
    fn default() -> Self {
        DiskSpace { state: DiskSpaceState::Ample, free_bytes: u64::MAX, kept_bytes: 0, total_bytes: u64::MAX }
    }
}

impl DiskSpace {
    /// Returns how many bytes of values clients may write until the next measurement, including those in flight.
    pub fn value_bytes(&self) -> u64 {
        match self.state {
            DiskSpaceState::Ample => self.free_bytes.saturating_sub(self.kept_bytes) / WRITE_COPIES,
            DiskSpaceState::Short | DiskSpaceState::Full => 0,
        }
    }
}

impl fmt::Display for DiskSpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = |bytes: u64| bytes >> 20;
        let (free, total, kept) = (mib(self.free_bytes), mib(self.total_bytes), mib(self.kept_bytes));
        write!(f, "{free} MiB of {total} MiB are free, {kept} MiB are reserved for existing data")
    }
}

/// One measurement of the disk of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskMeasurement {
    /// The size of the file system.
    pub total: Space,
    /// The free space reported by the file system.
    pub reported: Space,
    /// The part of `reported` that a quota withholds from this process.
    pub withheld: Space,
    /// The space needed to flush and merge the stored data.
    pub rewrite: Space,
    /// Bytes of values that were accepted and may not be written yet.
    pub inflight_bytes: u64,
    /// Whether the log can grow.
    pub log: LogSpace,
    /// How many times a snapshot from a leader is written to this disk.
    pub snapshot_copies: u64,
    /// Whether the state was other than [`DiskSpaceState::Ample`] at the previous measurement, or a value has been rejected
    /// since. Otherwise a disk just above the margin would reject values for ever without reporting a shortage.
    pub was_low: bool,
}

impl Default for DiskMeasurement {
    /// Returns the measurement of an empty node on a disk that does not report its usage.
    fn default() -> Self {
        DiskMeasurement {
            total: Space::UNLIMITED,
            reported: Space::UNLIMITED,
            withheld: Space::default(),
            rewrite: Space::default(),
            inflight_bytes: 0,
            log: LogSpace::Ample,
            snapshot_copies: 0,
            was_low: false,
        }
    }
}

impl DiskMeasurement {
    /// Returns the space that this process can allocate.
    pub fn free(&self) -> Space {
        self.reported.minus(self.withheld)
    }

    /// Returns the space that must be free for clients to add data. Values in flight are no shortage: they are part of
    /// [`DiskSpace::value_bytes`], and only delay further ones.
    pub fn kept(&self) -> Space {
        self.needed(if self.was_low { Margin::Resume } else { Margin::Client })
    }

    /// Returns which writes the disk has space for.
    pub fn state(&self) -> DiskSpaceState {
        match self.log {
            _ if !self.free().covers(Margin::Log.space()) => DiskSpaceState::Full,
            LogSpace::Exhausted => DiskSpaceState::Full,
            LogSpace::Ample if self.free().covers(self.kept()) => DiskSpaceState::Ample,
            LogSpace::Ample | LogSpace::Reserve => DiskSpaceState::Short,
        }
    }

    /// Returns the resource that is running out; `None` in the state [`DiskSpaceState::Ample`].
    pub fn shortage(&self) -> Option<Shortage> {
        let kept = self.kept();
        match self.state() {
            DiskSpaceState::Ample => None,
            _ if self.reported.bytes < kept.bytes => Some(Shortage::Bytes),
            _ if self.reported.inodes < kept.inodes => Some(Shortage::Inodes),
            _ if self.withheld != Space::default() => Some(Shortage::Quota),
            // The log has no space for its next segment.
            _ => Some(Shortage::Bytes),
        }
    }

    /// Returns the state, with the figures in bytes.
    pub fn space(&self) -> DiskSpace {
        DiskSpace {
            state: self.state(),
            free_bytes: self.free().bytes,
            kept_bytes: self.kept().bytes,
            total_bytes: self.total.bytes,
        }
    }

    /// Returns how many bytes of values from other nodes may be written until the next measurement. Zero
    /// while the log is using its reserve, which it needs for purges and deletes.
    pub fn replicated_bytes(&self) -> u64 {
        let inflight = Space::bytes(Self::space_for_values(self.inflight_bytes));
        let needed = self.needed(Margin::Replication).plus(inflight);
        let fits = self.log == LogSpace::Ample && self.free().covers(needed);
        if fits { self.free().minus(needed).bytes / WRITE_COPIES } else { 0 }
    }

    /// Returns the stored size of the snapshots that can be received and imported. A snapshot replaces the
    /// stored data, so it may use the space reserved for rewriting that data.
    pub fn snapshot_bytes(&self) -> u64 {
        let margin = Margin::Client.space();
        let left = if self.free().covers(margin) { self.free().minus(margin).bytes } else { 0 };
        left.checked_div(self.snapshot_copies).unwrap_or(u64::MAX)
    }

    /// Returns how much of the space of a discarded replica is needed for the margin and for merges.
    pub fn headroom_bytes(&self) -> u64 {
        Margin::Client.space().minus(self.free()).plus(self.rewrite).bytes
    }

    /// Returns the free space that values of this size need until they are merged.
    pub fn space_for_values(bytes: u64) -> u64 {
        bytes.saturating_mul(WRITE_COPIES)
    }

    fn needed(&self, margin: Margin) -> Space {
        margin.space().plus(self.rewrite)
    }
}

impl fmt::Display for DiskMeasurement {
    /// Formats the figures of the resource that is running out.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (free, kept) = (self.free(), self.kept());
        match self.shortage() {
            None | Some(Shortage::Bytes) => self.space().fmt(f),
            Some(Shortage::Inodes) => {
                write!(
                    f,
                    "{} of {} inodes are free, {} are needed",
                    free.inodes, self.total.inodes, kept.inodes
                )
            }
            Some(Shortage::Quota) if free.inodes < kept.inodes => {
                write!(f, "the disk quota leaves {} inodes, {} are needed", free.inodes, kept.inodes)
            }
            Some(Shortage::Quota) => write!(f, "under the disk quota {}", self.space()),
        }
    }
}
