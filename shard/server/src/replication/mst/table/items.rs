//! Reads the items of a range in slot order.

use std::ops::Bound;

use bytes::Bytes;
use odgm_storage::data::{DataView, Direction, Keyspace};

use crate::Result;
use crate::replication::mst::item::{self, Item};
use crate::replication::mst::tree::{Fingerprint, Range};
use crate::state::layout;

/// Returns the items of a range in slot order.
pub(super) fn items<'a>(
    view: &'a dyn DataView,
    range: &Range,
) -> impl Iterator<Item = Result<(Bytes, Item)>> + 'a {
    let from = Bound::Included(item::item_key(&range.from));
    let to = range.to.as_ref().map_or_else(item::items_end, |to| item::item_key(to));
    view.scan(Keyspace::Index, from, Bound::Excluded(to), Direction::Forward).map(|row| {
        let (key, row) = row?;
        Ok((item::slot_of(&key), layout::decode_record("item", &row)?))
    })
}

/// Returns the fingerprint of a range, excluding tombstones up to `retired`.
pub(super) fn read_fingerprint(view: &dyn DataView, range: &Range, retired: u64) -> Result<Fingerprint> {
    let mut sum = Fingerprint::default();
    for found in items(view, range) {
        let (slot, item) = found?;
        if item.tombstone_time().is_none_or(|time| time > retired) {
            sum.add(item.digest(&slot));
        }
    }
    Ok(sum)
}
