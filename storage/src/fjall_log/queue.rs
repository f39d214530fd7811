//! Changes queued for the committer, in call order.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::group::Group;
use crate::log::commit::Waiting;
use crate::log::options::SyncPolicy;
use crate::log::{Durable, GroupId, LogEntry, LogPosition, always_synced};

/// No more items are added to a batch beyond this size.
const BATCH_TARGET: usize = 8 << 20;

/// A change to be written to the database.
#[derive(Debug)]
pub(super) enum Change {
    Append {
        entries: Arc<Vec<LogEntry>>,
        stamp: u32,
    },
    Vote(Bytes),
    Truncate(Option<u64>),
    Purge(LogPosition),
    /// The group's committed position at the time of writing.
    Committed,
    Remove,
    Sync,
    Close,
}

/// A queued change with its group and callback.
pub(super) struct Queued {
    /// `None` for changes that apply to the whole log.
    pub group: Option<Arc<Group>>,
    pub change: Change,
    pub durable: Option<Durable>,
}

impl Waiting for Queued {
    fn is_lazy(&self) -> bool {
        matches!(self.change, Change::Purge(_) | Change::Committed)
    }

    fn closes(&self) -> bool {
        matches!(self.change, Change::Close)
    }

    fn into_durable(self) -> Option<Durable> {
        self.durable
    }
}

impl Change {
    /// Returns whether the change must be synced regardless of the sync policy.
    pub(super) fn always_synced(&self, group: Option<GroupId>) -> bool {
        match self {
            Change::Append { entries, .. } => always_synced(group, entries),
            Change::Purge(_) | Change::Committed => false,
            Change::Vote(_) | Change::Truncate(_) | Change::Remove | Change::Sync | Change::Close => true,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Change::Append { entries, .. } => entries.iter().map(|entry| entry.payload.len() + 32).sum(),
            _ => 64,
        }
    }
}

/// Returns how many pending items go into the next batch.
pub(super) fn batch_of(backlog: &VecDeque<Queued>, policy: SyncPolicy) -> usize {
    let (mut bytes, mut waited_for) = (0, false);
    for (n, item) in backlog.iter().enumerate() {
        bytes += item.change.bytes();
        let alone = policy == SyncPolicy::Always && waited_for && item.durable.is_some();
        if alone || (n > 0 && bytes > BATCH_TARGET) {
            return n;
        }
        waited_for |= item.durable.is_some();
    }
    backlog.len()
}
