//! Changes queued for the committer, in call order.

use std::sync::Arc;

use bytes::Bytes;

use super::group::{EntryPlace, Group, GroupState};
use super::record::record_bytes;
use crate::log::commit::Waiting;
use crate::log::{Durable, GroupId, LogEntry, LogPosition, LogState, SyncPolicy, always_synced};

/// A change to be written to disk.
#[derive(Debug)]
pub(super) enum Change {
    Append {
        entries: Arc<Vec<LogEntry>>,
        stamp: u32,
        /// Overrides the policy of the log.
        policy: Option<SyncPolicy>,
    },
    /// Live entries of a segment that is to be freed, with their current locations.
    Move {
        entries: Vec<(LogEntry, EntryPlace)>,
    },
    Vote(Bytes),
    Truncate(Option<u64>),
    /// A purge, or a copy of the last one. It repeats the vote and the end of the log, so that recovery needs no
    /// earlier record of the group except its entries.
    Summary {
        vote: Option<Bytes>,
        bounds: LogState,
    },
    /// The group's committed position at the time of writing; the writer turns it into `CommittedAt`.
    Committed,
    /// The committed position to write.
    CommittedAt(Option<LogPosition>),
    Remove,
    /// Makes all earlier changes durable.
    Sync,
    /// Once this change is durable, segments below this sequence are no longer needed.
    Oldest(u64),
    Close,
}

/// A queued change with its group and callback.
pub(super) struct Queued {
    /// `None` for changes that apply to the whole log.
    pub group: Option<Arc<Group>>,
    pub change: Change,
    pub durable: Option<Durable>,
    /// Total size of its records.
    pub bytes: usize,
    /// Maximum number of frame slots that its records need.
    pub slots: usize,
}

impl std::fmt::Debug for Queued {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Queued")
            .field("group", &self.id())
            .field("change", &self.change)
            .finish_non_exhaustive()
    }
}

impl Queued {
    pub(super) fn new(group: Option<Arc<Group>>, change: Change, durable: Option<Durable>) -> Self {
        let (bytes, slots) = (change.bytes(), change.terms().len());
        Queued { group, change, durable, bytes, slots }
    }

    /// Returns the summary of a group in this state.
    pub(super) fn summary(group: &Arc<Group>, state: &GroupState) -> Self {
        let change = Change::Summary { vote: state.vote.clone(), bounds: state.window.bounds() };
        Queued::new(Some(Arc::clone(group)), change, None)
    }

    pub(super) fn id(&self) -> Option<GroupId> {
        self.group.as_ref().map(|group| group.id)
    }
}

impl Waiting for Queued {
    fn is_lazy(&self) -> bool {
        matches!(self.change, Change::Summary { .. } | Change::Committed | Change::CommittedAt(_))
    }

    fn closes(&self) -> bool {
        matches!(self.change, Change::Close)
    }

    fn into_durable(self) -> Option<Durable> {
        self.durable
    }
}

impl Change {
    fn bytes(&self) -> usize {
        match self {
            Change::Append { entries, .. } => entries.iter().map(|e| record_bytes(e.payload.len())).sum(),
            Change::Move { entries } => entries.iter().map(|(e, _)| record_bytes(e.payload.len())).sum(),
            Change::Vote(vote) => record_bytes(vote.len()),
            Change::Summary { vote, bounds } => {
                let vote = vote.as_ref().map_or(0, |vote| record_bytes(vote.len()));
                vote + (1 + usize::from(bounds.purged.is_some())) * record_bytes(0)
            }
            Change::Truncate(_) | Change::Committed | Change::CommittedAt(_) | Change::Remove => {
                record_bytes(0)
            }
            Change::Sync | Change::Oldest(_) | Change::Close => 0,
        }
    }

    /// Returns the terms of the change's records without consecutive duplicates; empty if it has no records.
    pub(super) fn terms(&self) -> Vec<u64> {
        fn runs(of: impl Iterator<Item = u64>) -> Vec<u64> {
            let mut terms = Vec::new();
            for term in of {
                if terms.last() != Some(&term) {
                    terms.push(term);
                }
            }
            terms
        }
        match self {
            Change::Append { entries, .. } => runs(entries.iter().map(|entry| entry.position.term)),
            Change::Move { entries } => runs(entries.iter().map(|(entry, _)| entry.position.term)),
            Change::Summary { bounds, .. } => {
                runs([0].into_iter().chain(bounds.purged.map(|purged| purged.term)))
            }
            Change::CommittedAt(Some(position)) => vec![position.term],
            Change::Sync | Change::Oldest(_) | Change::Close => Vec::new(),
            Change::Vote(_)
            | Change::Truncate(_)
            | Change::Committed
            | Change::CommittedAt(None)
            | Change::Remove => vec![0],
        }
    }

    /// Returns whether the change must be synced in a log with this policy.
    pub(super) fn is_synced(&self, group: Option<GroupId>, of_log: SyncPolicy) -> bool {
        match self {
            Change::Append { entries, policy, .. } => {
                policy.unwrap_or(of_log) != SyncPolicy::None || always_synced(group, entries)
            }
            Change::Summary { .. } | Change::Committed | Change::CommittedAt(_) => of_log != SyncPolicy::None,
            Change::Move { .. }
            | Change::Vote(_)
            | Change::Truncate(_)
            | Change::Remove
            | Change::Sync
            | Change::Oldest(_)
            | Change::Close => true,
        }
    }
}
