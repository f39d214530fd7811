//! The table queries used by an exchange: fingerprints, marks and entries of ranges.

use bytes::Bytes;

use super::MstTable;
use super::items::{items, read_fingerprint};
use crate::replication::mst::edit::{is_being_removed, read_entry};
use crate::replication::mst::item::{Entry, Item, Mark};
use crate::replication::mst::tree::{Fingerprint, Range};
use crate::{Error, Result};

impl MstTable {
    /// Returns the fingerprint of a range.
    pub(in crate::replication::mst) fn fingerprint(&self, range: &Range) -> Result<Fingerprint> {
        let view = self.storage.view();
        let retired = self.agreed.retired;
        self.tree.fingerprint(range, &mut |part| read_fingerprint(view.as_ref(), part, retired))
    }

    /// Splits a range at the tree's page boundaries.
    pub(in crate::replication::mst) fn split(&self, range: &Range) -> Option<Vec<Range>> {
        self.tree.split(range)
    }

    /// Returns the marks of a range's items, excluding retired tombstones.
    pub(in crate::replication::mst) fn marks(&self, range: &Range) -> Result<Vec<Mark>> {
        let view = self.storage.view();
        let mut marks = Vec::new();
        for found in items(view.as_ref(), range) {
            let (slot, item) = found?;
            if self.counts(&item) {
                marks.push(item.mark(&slot));
            }
        }
        Ok(marks)
    }

    /// Returns the entries of a range whose marks `wanted` selects, up to about `bytes` bytes, and the slot
    /// at which the rest begins.
    pub(in crate::replication::mst) fn entries(
        &self,
        range: &Range,
        wanted: &dyn Fn(&Mark) -> bool,
        bytes: &mut usize,
    ) -> Result<(Vec<Entry>, Option<Bytes>)> {
        self.readable_entries(range, wanted, bytes, &mut Err)
    }

    /// Like [`MstTable::entries`]. An entry that cannot be read is skipped if `unreadable` accepts the error.
    pub(in crate::replication::mst) fn readable_entries(
        &self,
        range: &Range,
        wanted: &dyn Fn(&Mark) -> bool,
        bytes: &mut usize,
        unreadable: &mut dyn FnMut(Error) -> Result<()>,
    ) -> Result<(Vec<Entry>, Option<Bytes>)> {
        let view = self.storage.view();
        let mut entries = Vec::new();
        for found in items(view.as_ref(), range) {
            let (slot, item) = found?;
            if !self.counts(&item) || !wanted(&item.mark(&slot)) {
                continue;
            }
            if self.counters.has_deletions() && is_being_removed(view.as_ref(), &slot, &item)? {
                continue;
            }
            if *bytes == 0 {
                return Ok((entries, Some(slot)));
            }
            match read_entry(view.as_ref(), slot, item) {
                Ok(entry) => {
                    *bytes = bytes.saturating_sub(entry.bytes());
                    entries.push(entry);
                }
                Err(error) => unreadable(error)?,
            }
        }
        Ok((entries, None))
    }

    fn counts(&self, item: &Item) -> bool {
        item.tombstone_time().is_none_or(|time| time > self.agreed.retired)
    }
}
