//! Options of the log.

use serde::{Deserialize, Serialize};

use crate::{Error, Result};

/// The size of the largest segment, which also limits an append.
pub(super) const MAX_SEGMENT_BYTES: u64 = 1 << 30;

/// When an append counts as durable. Votes, membership changes, truncations, removals and all writes of the
/// system shard are always synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SyncPolicy {
    /// After an fdatasync shared with everything that was queued before the sync began.
    #[default]
    Batch,
    /// After its own fdatasync.
    Always,
    /// Once handed to the operating system: survives a process crash but not a power loss. [`super::boot`]
    /// detects whether one occurred.
    None,
}

/// Options of [`super::AppendLog`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AppendLogOptions {
    /// When an append counts as durable; default `batch`.
    pub sync: SyncPolicy,
    /// Size in bytes to which segment files grow with the log, 16 KiB to 1 GiB. An append that does not fit gets
    /// a larger segment. Default 64 MiB.
    pub segment_bytes: u64,
    /// Segments kept ready in addition to the active one, 1 to 16. They can still be written when the disk is
    /// full. Default 2.
    pub reserve_segments: usize,
    /// Freed segment files kept for reuse in addition to the reserve, 1 to 64. If more segments are purged at
    /// once, the log has to allocate new files later. Default 4.
    pub spare_segments: usize,
    /// Payload bytes of recent entries cached in memory, across all groups. Entries that are not yet durable
    /// are held in addition. Default 64 MiB.
    pub cache_bytes: u64,
}

impl Default for AppendLogOptions {
    fn default() -> Self {
        AppendLogOptions {
            sync: SyncPolicy::Batch,
            segment_bytes: 64 << 20,
            reserve_segments: 2,
            spare_segments: 4,
            cache_bytes: 64 << 20,
        }
    }
}

impl AppendLogOptions {
    /// Checks the limits given in the fields' documentation.
    ///
    /// # Errors
    /// [`Error::Options`], naming the field.
    pub fn validate(&self) -> Result<()> {
        if !(16 << 10..=MAX_SEGMENT_BYTES).contains(&self.segment_bytes)
            || !self.segment_bytes.is_multiple_of(4096)
        {
            return Err(Error::Options {
                option: "segment_bytes",
                reason: format!("{} is not a multiple of 4096 between 16 KiB and 1 GiB", self.segment_bytes),
            });
        }
        if !(1..=16).contains(&self.reserve_segments) {
            return Err(Error::Options {
                option: "reserve_segments",
                reason: format!("{} is not between 1 and 16", self.reserve_segments),
            });
        }
        if !(1..=64).contains(&self.spare_segments) {
            return Err(Error::Options {
                option: "spare_segments",
                reason: format!("{} is not between 1 and 64", self.spare_segments),
            });
        }
        Ok(())
    }
}

/// Options of [`super::FjallLog`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FjallLogOptions {
    /// When an append counts as durable; default `batch`.
    pub sync: SyncPolicy,
    /// Memtable size in bytes that triggers a flush, 1 MiB to 1 GiB. Up to twice this amount may also be
    /// waiting to be flushed. Default 64 MiB.
    pub memtable_bytes: u64,
    /// Payload bytes of recent entries cached in memory, across all groups and excluding the memtables.
    /// Entries that are not yet durable are held in addition. Default 64 MiB.
    pub cache_bytes: u64,
}

impl Default for FjallLogOptions {
    fn default() -> Self {
        FjallLogOptions { sync: SyncPolicy::Batch, memtable_bytes: 64 << 20, cache_bytes: 64 << 20 }
    }
}

impl FjallLogOptions {
    /// Checks the limits given in the fields' documentation.
    ///
    /// # Errors
    /// [`Error::Options`], naming the field.
    pub fn validate(&self) -> Result<()> {
        if !(1 << 20..=1 << 30).contains(&self.memtable_bytes) {
            return Err(Error::Options {
                option: "memtable_bytes",
                reason: format!("{} is not between 1 MiB and 1 GiB", self.memtable_bytes),
            });
        }
        Ok(())
    }
}
