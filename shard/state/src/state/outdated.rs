//! Marks a captured value as outdated, because a newer sample could not be stored. The value itself stays.
//!
//! A mark is the commit time of its value, under `w` and the key of the value's row. A new value makes it void.

use std::ops::Bound;

use bytes::Bytes;
use odgm_shard_protocol::object::ObjectKey;
use odgm_storage::data::{Direction, Keyspace};

use super::layout::{self, Row};
use super::overlay::Overlay;
use super::past_rows::successor;
use super::view::ObjectView;
use crate::Result;

const START: Bytes = Bytes::from_static(b"w");
const END: Bytes = Bytes::from_static(b"x");

fn row_key(key: &ObjectKey) -> Bytes {
    [START, layout::value_key(key)].concat().into()
}

/// Marks the value with this commit time. Also removes the void marks among two others, so that they do not pile up.
pub(super) fn mark(overlay: &mut Overlay<'_>, key: &ObjectKey, time: u64) -> Result<()> {
    for from in [START, successor(&row_key(key))] {
        if let Some((row, marked)) = overlay.first_index_row(from, END)?
            && let Row::Key(other) = layout::parse_row(&row[START.len()..])?
            && overlay.summary(&other)?.is_none_or(|value| marked[..] != value.time.to_be_bytes())
        {
            overlay.set_index_row(row, None);
        }
    }
    overlay.set_index_row(row_key(key), Some(Bytes::copy_from_slice(&time.to_be_bytes())));
    Ok(())
}

/// Moves the mark of a value whose commit time has changed, if it has one.
pub(super) fn keep(overlay: &mut Overlay<'_>, key: &ObjectKey, from: u64, to: u64) -> Result<()> {
    let is_marked = overlay.index_row(&row_key(key))?.is_some_and(|marked| marked[..] == from.to_be_bytes());
    if is_marked { mark(overlay, key, to) } else { Ok(()) }
}

impl ObjectView {
    /// Iterates over the keys that may be marked.
    pub fn outdated_keys(&self) -> Result<impl Iterator<Item = Result<ObjectKey>>> {
        let marks = self.healthy()?.scan(
            Keyspace::Index,
            Bound::Included(START),
            Bound::Excluded(END),
            Direction::Forward,
        );
        Ok(marks.map(|row| {
            Ok(match layout::parse_row(&row?.0[START.len()..])? {
                Row::Key(key) => key,
                Row::Head(object) => ObjectKey { object, entry: None },
            })
        }))
    }

    /// Returns whether any value may be marked.
    pub fn has_outdated(&self) -> Result<bool> {
        Ok(self.outdated_keys()?.next().transpose()?.is_some())
    }

    /// Returns whether the value with this commit time is marked.
    pub fn is_outdated(&self, key: &ObjectKey, time: u64) -> Result<bool> {
        Ok(self
            .healthy()?
            .get(Keyspace::Index, &row_key(key))?
            .is_some_and(|marked| marked[..] == time.to_be_bytes()))
    }
}
