//! The append-only log: one per node, shared by all consensus groups of the node.
//!
//! Ordering: everything queued through one [`RaftLogStorage`] reaches the disk in call order. Votes, appends,
//! truncations and purges of a group are records in the same stream, so an entry can never be durable without
//! the vote that preceded it.

pub mod append_log;
pub mod boot;
pub(crate) mod cache;
pub(crate) mod commit;
pub(crate) mod eviction;
pub(crate) mod group;
pub mod memory_log;
pub mod options;
pub(crate) mod piece;
#[cfg(feature = "testing")]
pub mod suite;
pub(crate) mod window;

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub use crate::fjall_log::{self, FjallLog};
pub use append_log::AppendLog;
pub use memory_log::MemoryLog;
pub use options::{AppendLogOptions, FjallLogOptions, SyncPolicy};

use crate::{Error, Result};

/// A consensus group in the log. Group 0 is the system shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct GroupId(pub u64);

/// The group of the system shard.
pub(crate) const SYSTEM: GroupId = GroupId(0);

/// The position of an entry: the term in which it was proposed and its index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct LogPosition {
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// The index, consecutive within a group.
    pub index: u64,
}

/// The type of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[repr(u8)]
pub enum EntryKind {
    /// Application commands.
    Normal = 0,
    /// A membership change.
    Membership = 1,
    /// The blank entry of a new leader.
    Blank = 2,
}

/// One entry of a group's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    /// Term and index.
    pub position: LogPosition,
    /// The type of the payload.
    pub kind: EntryKind,
    /// Opaque to the log.
    pub payload: Bytes,
}

/// Returns whether entries must be synced regardless of the [`SyncPolicy`]. This applies to the system shard,
/// which lists all other shards, and to membership changes, since a replica that lost one could elect itself
/// under an older membership.
pub(crate) fn always_synced(group: Option<GroupId>, entries: &[LogEntry]) -> bool {
    group == Some(SYSTEM) || entries.iter().any(|entry| entry.kind == EntryKind::Membership)
}

/// The bounds of a group's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogState {
    /// The last entry that was purged, if any was.
    pub purged: Option<LogPosition>,
    /// The last entry, or `purged` when there is none above it.
    pub last: Option<LogPosition>,
}

/// The contents of a group's log, and its activity since the log was opened.
///
/// Rates are computed from two samples; see [`LogStatistics::appends_per_second`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogStatistics {
    /// The first stored index; `None` if the log is empty.
    pub first_index: Option<u64>,
    /// The last stored index; `None` if the log is empty.
    pub last_index: Option<u64>,
    /// Number of stored entries.
    pub entries: u64,
    /// Total payload bytes of the stored entries.
    pub payload_bytes: u64,
    /// Entries purged since the log was opened.
    pub compacted: u64,
    /// Entries appended since the log was opened.
    pub appended: u64,
    /// Total payload bytes of the appended entries.
    pub appended_bytes: u64,
}

impl LogStatistics {
    /// Returns the mean payload size of the stored entries in bytes, or 0 if there are none.
    pub fn mean_payload_bytes(&self) -> u64 {
        self.payload_bytes.checked_div(self.entries).unwrap_or(0)
    }

    /// Returns the entries appended per second since the sample `earlier`, taken `elapsed` ago, or 0 if the
    /// log was reopened in between.
    pub fn appends_per_second(&self, earlier: &LogStatistics, elapsed: Duration) -> f64 {
        let appended = self.appended.saturating_sub(earlier.appended);
        if elapsed.is_zero() { 0.0 } else { appended as f64 / elapsed.as_secs_f64() }
    }
}

/// The disk space available to a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LogSpace {
    /// The log can grow.
    #[default]
    Ample,
    /// The disk is full and the log is using its reserve. Callers should reject writes before proposing them
    /// where possible.
    Reserve,
    /// The disk is full and the reserve is exhausted. Queued changes become durable once space is available;
    /// appends are rejected with [`Error::Full`] if the backlog is already large.
    Exhausted,
}

/// Callback that is invoked exactly once, from any thread, when its operation is durable (`Ok`) or can never
/// become durable (`Err`: the log is poisoned). Callbacks of one group fire in call order.
pub type Durable = Box<dyn FnOnce(Result<()>) + Send>;

/// The log of a node.
pub trait AppendOnlyLogStorage: Send + Sync + Debug {
    /// Returns the log of one group, which is empty if the group was never written.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the group was found damaged at open and must be rebuilt.
    fn group(&self, id: GroupId) -> Result<Arc<dyn RaftLogStorage>>;

    /// Returns all groups that have a record, in order.
    fn groups(&self) -> Vec<GroupId>;

    /// Removes a group and all its state, including its vote. `durable` fires when the removal is on disk.
    fn remove_group(&self, id: GroupId, durable: Durable);

    /// Returns the groups that were found damaged at open, with their errors. Removing a group clears its
    /// damage.
    fn damaged(&self) -> Vec<(GroupId, Error)>;

    /// Returns the first failure that poisoned the log, if any.
    fn poisoned(&self) -> Option<Error>;

    /// Returns the state of the disk space. Reflects changes in either direction within a second.
    fn space(&self) -> LogSpace;

    /// Sets the free space to leave for other writers on the disk. While growing would leave less than this,
    /// the log uses its reserve, as on a full disk. The default is 0.
    fn keep_free(&self, _bytes: u64) {}

    /// Releases the files that the log has outgrown, judging by what it holds and by the writes since the last call.
    /// Call it every few seconds. Does not block.
    fn shrink(&self) {}

    /// Returns whether the log was closed cleanly before this open, or `None` if the log is new.
    fn was_closed_cleanly(&self) -> Option<bool>;

    /// Returns the size on disk in bytes, including recycled and reserve segments.
    fn disk_bytes(&self) -> u64;

    /// Waits until everything queued is durable, marks the log as cleanly closed and stops its
    /// thread. Later calls fail with [`Error::Closed`].
    fn close(&self) -> Result<()>;
}

/// The log of one group.
pub trait RaftLogStorage: Send + Sync + Debug {
    /// Returns the bounds, including entries that are queued but not yet durable.
    fn state(&self) -> LogState;

    /// Queues entries atomically. On return they are visible to all readers; `durable` fires when they, and
    /// everything queued earlier, would survive a crash.
    ///
    /// # Errors
    /// [`Error::Gap`], with the expected index, if the entries do not follow the last index or are not
    /// consecutive; [`Error::Full`] or [`Error::LimitReached`] if there is no space. On error, nothing is
    /// queued and `durable` is dropped without being called.
    fn append(&self, entries: Vec<LogEntry>, durable: Durable) -> Result<()>;

    /// Like [`RaftLogStorage::append`], under this policy instead of that of the log. The log may sync anyway.
    ///
    /// # Errors
    /// See [`RaftLogStorage::append`].
    fn append_under(&self, policy: SyncPolicy, entries: Vec<LogEntry>, durable: Durable) -> Result<()> {
        if policy == SyncPolicy::None {
            return self.append(entries, durable);
        }
        self.append(entries, Box::new(drop))?;
        self.sync(durable)
    }

    /// Returns the existing entries with `from <= index < to` in order, up to `max_bytes` of payload but at
    /// least one entry. May read from disk unless `from >= self.cached_from()`.
    fn read(&self, from: u64, to: u64, max_bytes: u64) -> Result<Vec<LogEntry>>;

    /// Returns the entry at an index, if any. May read from disk, like [`RaftLogStorage::read`].
    fn get(&self, index: u64) -> Result<Option<LogEntry>> {
        Ok(self.read(index, index.saturating_add(1), 0)?.pop())
    }

    /// Returns whether an entry exists at an index.
    fn exists(&self, index: u64) -> bool {
        let held = self.statistics();
        held.first_index.is_some_and(|first| first <= index)
            && held.last_index.is_some_and(|last| index <= last)
    }

    /// Returns the statistics of the log, including queued entries. Never blocks on the disk.
    fn statistics(&self) -> LogStatistics;

    /// Returns the payload bytes of the entries with `from <= index < to`; by default an estimate. Never blocks on the
    /// disk.
    fn payload_bytes(&self, from: u64, to: u64) -> u64 {
        let held = self.statistics();
        let end = held.last_index.map_or(0, |last| to.min(last + 1));
        end.saturating_sub(from.max(held.first_index.unwrap_or(0))) * held.mean_payload_bytes()
    }

    /// Returns the first index cached in memory. Reads from this index onward never block on the disk.
    fn cached_from(&self) -> u64;

    /// Removes all entries above `last`, or all entries if `last` is `None`. To truncate from an index, pass
    /// its predecessor. Visible immediately; appends a record instead of overwriting durable bytes.
    ///
    /// # Errors
    /// Fails if `last` is below the purged index.
    fn truncate_after(&self, last: Option<u64>, durable: Durable) -> Result<()>;

    /// Removes all entries up to and including `upto`, which may be above the last entry (after a snapshot
    /// was installed). Visible immediately, durable later.
    fn purge(&self, upto: LogPosition) -> Result<()>;

    /// Replaces the vote, which is opaque to the log.
    fn save_vote(&self, vote: Bytes, durable: Durable) -> Result<()>;

    /// Returns the last saved vote.
    fn vote(&self) -> Option<Bytes>;

    /// Records the committed position as a hint. Does not wait for the disk, so the hint may be lost in a
    /// crash.
    fn save_committed(&self, committed: Option<LogPosition>) -> Result<()>;

    /// Returns the last recorded committed position.
    fn committed(&self) -> Option<LogPosition>;

    /// Makes everything queued so far durable, regardless of the [`SyncPolicy`].
    fn sync(&self, durable: Durable) -> Result<()>;
}

/// Waits for a call that reports through a [`Durable`]. Blocks the calling thread.
pub fn wait_durable(call: impl FnOnce(Durable) -> Result<()>) -> Result<()> {
    let (tx, rx) = std::sync::mpsc::sync_channel(1);
    call(Box::new(move |outcome| {
        // The receiver is dropped only if `call` itself failed.
        let _ = tx.send(outcome);
    }))?;
    rx.recv().unwrap_or(Err(Error::Closed))
}
