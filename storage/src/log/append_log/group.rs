//! Locations of a group's records in the segments.

use super::frame::LogOffset;

use super::record::RECORD_HEADER;
use crate::log::group;
use crate::log::window::EntryLocation;

/// An entry in the index of this log.
pub(super) type EntryRef = crate::log::window::EntryRef<EntryPlace>;
pub(super) type Group = group::Group<EntryPlace, StateSegments>;
pub(super) type GroupState = group::GroupState<EntryPlace, StateSegments>;

/// The location of a record in a segment; half the size of a [`LogOffset`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EntryPlace {
    pub sequence: u64,
    pub offset: u32,
}

/// The segments that hold the latest vote and positions of a group.
#[derive(Debug, Default)]
pub(super) struct StateSegments {
    pub vote: u64,
    pub purged: u64,
    pub committed: u64,
}

impl GroupState {
    /// Returns the total record size of all entries.
    pub(super) fn live_bytes(&self) -> u64 {
        self.window.payload_bytes + self.window.entries.len() as u64 * RECORD_HEADER as u64
    }

    /// Returns whether the segment holds anything that readers or recovery need.
    pub(super) fn needs(&self, sequence: u64) -> bool {
        self.state_in(sequence) || self.window.entries.iter().any(|entry| is_stored_in(entry, sequence))
    }

    /// Returns whether the segment holds the vote, the purged position or the committed position.
    pub(super) fn state_in(&self, sequence: u64) -> bool {
        (self.vote.is_some() && self.own.vote == sequence)
            || (self.window.purged.is_some() && self.own.purged == sequence)
            || (self.committed.is_some() && self.own.committed == sequence)
    }
}

fn is_stored_in(entry: &EntryRef, sequence: u64) -> bool {
    matches!(entry.at, EntryLocation::At(at) if at.sequence == sequence)
}

impl EntryPlace {
    pub(super) fn new(place: LogOffset) -> Self {
        let offset = u32::try_from(place.offset).expect("a segment is at most 1 GiB");
        EntryPlace { sequence: place.sequence, offset }
    }
}
