//! Keeps a replaced value as long as the change that replaced it.
//!
//! If the value was written recently, the change only refers to the record of that write, whose row then outlasts its
//! own retention. Any other value is copied, which shares a large payload if the data layer can. "Recently" is a quarter of each limit of the retention, so the rows
//! exceed those limits by a quarter at most.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use odgm_storage::data::RowStart;

use super::change_row::{Before, Prior, relative};
use super::counters::{Block, Bounds, Reach};
use super::layout;
use super::overlay::Overlay;
use super::trail::{COPIED_BYTES, Note, Noted};
use crate::Result;
use crate::ntp::ntp64_ms;
use crate::state::{Change, Retain};

/// A reference spans at most `1 / REACH` of the retention limits. Changing it requires a new format.
const REACH: u64 = 4;

/// The history at the point where a change is appended.
pub(super) struct Tip<'a> {
    pub(super) closed: &'a VecDeque<Block>,
    /// The block that gets the change.
    pub(super) open: &'a mut Block,
    pub(super) bounds: &'a mut Bounds,
    pub(super) retain: &'a Retain,
}

impl Tip<'_> {
    /// Returns what the record of a change says about the state before it, and the start of the copy that it needs.
    pub(super) fn before(
        &mut self,
        overlay: &mut Overlay<'_>,
        change: &Change,
        note: &Note,
        first_of_command: u64,
    ) -> Result<(Before, RowStart)> {
        let (value, copy) = self.keep(overlay, change, note)?;
        if value == Prior::Lost {
            self.bounds.forget_past_until(change.time);
        }
        let before = Before {
            continues_command: change.revision > first_of_command,
            head: note.head.map(|head| relative(head, change)),
            was_lock: note.head.is_some_and(|head| head.is_lock),
            deleted_until: note.deleted_until,
            value,
        };
        Ok((before, copy))
    }

    fn keep(&mut self, overlay: &mut Overlay<'_>, change: &Change, note: &Note) -> Result<(Prior, RowStart)> {
        let lost = Ok((Prior::Lost, Bytes::new().into()));
        let summary = match &note.value {
            Noted::Absent => return Ok((Prior::Absent, Bytes::new().into())),
            Noted::Lost => return lost,
            Noted::InView(summary) => *summary,
            Noted::Value(stored) => stored.summary(),
        };
        if let Some(block) = self.refer(change, summary.time) {
            // For an object without entries, this is the very revision of the value.
            let newest = note.head.map_or(u64::MAX, |head| head.revision).min(block.end - 1);
            return Ok((Prior::Reference(change.revision - newest), Bytes::new().into()));
        }
        let is_allowed = self.bounds.past.is_some_and(|past| past.rule.copies);
        if !is_allowed || overlay.trail.copied_bytes + summary.bytes > COPIED_BYTES.min(self.retain.bytes) {
            return lost;
        }
        overlay.trail.copied_bytes += summary.bytes;
        let copy = match &note.value {
            Noted::Value(stored) => Some(layout::encode_stored(stored).into()),
            _ => layout::read_start(overlay.view(), &change.key)?,
        };
        copy.map_or(lost, |copy| Ok((Prior::Copy(copy.len as u64), copy)))
    }

    /// Returns the block with the change of this commit time if it is within reach, and records the reference.
    fn refer(&mut self, change: &Change, written: u64) -> Option<Block> {
        let closed = self.closed.get(self.closed.partition_point(|block| block.last_time < written));
        let block = *closed.unwrap_or(self.open);
        let bytes =
            closed.zip(self.closed.back()).map_or(0, |(it, last)| last.offset + last.bytes - it.offset);
        let is_within_reach = (block.first_time <= written && block.first >= self.bounds.start)
            && block.first < block.end
            && bytes <= self.retain.bytes / REACH
            && change.revision - block.first <= self.retain.count / REACH
            && change.time - block.first_time <= ntp64_ms(self.retain.age_ms / REACH);
        if is_within_reach && self.open.reach.is_none_or(|reach| block.first < reach.first) {
            self.open.reach = Some(Reach { first: block.first, bytes });
        }
        is_within_reach.then_some(block)
    }
}

/// For each revision to which closed blocks reach back, the newest of those blocks.
#[derive(Debug, Default)]
pub(super) struct References(BTreeMap<u64, Block>);

impl References {
    pub(super) fn add(&mut self, block: Block) {
        self.0.extend(block.reach.map(|reach| (reach.first, block)));
    }

    /// Determines the oldest row that a retained change needs.
    pub(super) fn release(&mut self, bounds: &mut Bounds, retain: &Retain) {
        while let Some(oldest) = self.0.first_entry()
            && !keeps_references(oldest.get(), bounds, retain)
        {
            oldest.remove();
        }
        if let Some(open) = bounds.open
            && !keeps_references(&open, bounds, retain)
        {
            bounds.open = Some(Block { reach: None, ..open });
        }
        let of_open = bounds.open.and_then(|open| open.reach).map(|reach| reach.first);
        if let Some(past) = &mut bounds.past {
            past.needed = self.0.keys().next().copied().into_iter().chain(of_open).min();
        }
    }
}

/// A lowered limit must free its space, so a block then loses the values that have gone out of reach.
fn keeps_references(block: &Block, bounds: &mut Bounds, retain: &Retain) -> bool {
    let Some(reach) = block.reach.filter(|_| block.end > bounds.start) else { return false };
    if reach.first < bounds.start && reach.bytes > retain.bytes / REACH {
        bounds.forget_past_until(block.last_time);
    }
    bounds.past.is_some_and(|past| block.last_time > past.since)
}
