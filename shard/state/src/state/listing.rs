//! The scan behind a listing: reads rows in key order and seeks past those that the selection cannot match.
//!
//! Large payloads are read only for the selected keys, and only if the selection has payloads.
//!
//! An object without a value of its own has no value row. A list of objects still includes it, unless the
//! list includes entries of that object.

use std::ops::Bound;

use bytes::Bytes;
use odgm_shard_protocol::object::{ObjectId, ObjectKey};
use odgm_storage::data::{DataView, Direction, Keyspace, RowStart, RowStarts};

use super::Record;
use super::deletion::Deletion;
use super::layout::{self, Head, Row};
use super::visibility::{Remaining, Visibility};
use crate::state::Selection;
use crate::{Error, Result};

/// Maximum number of rows to read through instead of seeking. Opening a scan costs about as much.
const JUMP_ROWS: u64 = 32;

/// Returns the first row that a selection may need, and the row after the last. `None` if it is empty.
pub(super) fn row_range(selection: &Selection) -> Option<(Bytes, Option<Bytes>)> {
    let bytes = |name: &String| Bytes::copy_from_slice(name.as_bytes());
    let (prefix, stop) = match selection.object().map(ObjectId::parse).transpose().ok()? {
        Some(object) => (
            Bytes::from([object.as_str().as_bytes(), &[0]].concat()),
            selection.entries().stop.as_ref().map(|stop| layout::entries_from(&object, stop)),
        ),
        None => (
            Bytes::copy_from_slice(selection.object_head()?.as_bytes()),
            selection.ids().stop.as_ref().map(bytes),
        ),
    };
    let end = layout::prefix_end(&prefix).into_iter().chain(stop).min();
    Some((selection.ids().start.iter().map(bytes).fold(prefix, Ord::max), end))
}

/// A lazy iterator over the selected keys of a view.
pub(crate) struct Listing<'a> {
    view: &'a dyn DataView,
    visibility: &'a Visibility,
    selection: &'a Selection,
    rows: RowStarts<'a>,
    end: Bound<Bytes>,
    /// The object that the current rows belong to.
    object: Option<(ObjectId, Head)>,
    /// The unfinished deletion of an earlier object with the same id.
    deletion: Option<Deletion>,
    /// Whether the object's own value has expired, which hides the entire object.
    has_expired: bool,
    /// The current object, if it has no value and must be listed unless one of its entries is.
    valueless: Option<(ObjectKey, Record)>,
    /// The own value from the current head row, to be examined next.
    own: Option<(ObjectKey, Bytes)>,
    after: Option<ObjectKey>,
    done: bool,
}

impl<'a> Listing<'a> {
    fn empty(
        view: &'a dyn DataView,
        visibility: &'a Visibility,
        selection: &'a Selection,
        after: Option<&ObjectKey>,
    ) -> Self {
        Listing {
            view,
            visibility,
            selection,
            rows: Box::new(std::iter::empty()),
            end: Bound::Unbounded,
            object: None,
            deletion: None,
            has_expired: false,
            valueless: None,
            own: None,
            after: after.cloned(),
            done: false,
        }
    }

    pub(crate) fn new(
        view: &'a dyn DataView,
        visibility: &'a Visibility,
        selection: &'a Selection,
        after: Option<&ObjectKey>,
    ) -> Self {
        let mut listing = Listing::empty(view, visibility, selection, after);
        let Some((from, to)) = row_range(selection) else { return listing };
        listing.end = to.map_or(Bound::Unbounded, Bound::Excluded);
        // Resume at the head of the object of `after`, because a reply needs its metadata.
        let resume = after.map(|after| layout::head_key(&after.object));
        listing.seek(resume.into_iter().fold(from, Ord::max));
        listing
    }

    /// Lists the selected keys of one object.
    pub(crate) fn of_object(
        view: &'a dyn DataView,
        visibility: &'a Visibility,
        selection: &'a Selection,
        object: &ObjectId,
        after: Option<&ObjectKey>,
    ) -> Self {
        let mut listing = Listing::empty(view, visibility, selection, after);
        listing.end = Bound::Excluded(layout::object_end(object));
        listing.seek(layout::head_key(object));
        listing
    }

    fn seek(&mut self, from: Bytes) {
        if matches!(&self.end, Bound::Excluded(end) if *end <= from) {
            self.rows = Box::new(std::iter::empty());
            return;
        }
        let from = if from.is_empty() { Bound::Unbounded } else { Bound::Included(from) };
        self.rows = self.view.scan_starts(Keyspace::Data, from, self.end.clone(), Direction::Forward);
    }

    /// Records the object whose rows follow, and seeks past them if none or few can match.
    fn enter(&mut self, object: ObjectId, head: Head) -> Result<()> {
        let own = !self.has_expired && self.selection.contains_own(&object);
        let entry_head = self.selection.entry_head(&object).filter(|_| !self.has_expired);
        let mut first_entry =
            entry_head.max(self.selection.entries().start.as_deref()).unwrap_or("").to_owned();
        let mut skip_own = !own;
        if let Some(after) = self.after.as_ref().filter(|after| after.object == object) {
            skip_own = true;
            let name = after.entry.as_ref().map_or("", |entry| entry.as_str());
            if name > first_entry.as_str() {
                name.clone_into(&mut first_entry);
            }
        }
        if self.has_many_rows(&head) {
            if entry_head.is_none() && skip_own {
                self.seek(layout::object_end(&object));
            } else if skip_own && !first_entry.is_empty() {
                self.seek(layout::entries_from(&object, &first_entry));
            }
        }
        let is_new = self.after.as_ref().is_none_or(|after| after.object != object);
        if !head.has_value
            && is_new
            && own
            && !self.selection.is_one_key()
            && self.visibility.remaining(self.view, (&object, &head), usize::MAX, drop)? == Remaining::Some
        {
            let record = head.record_without_value();
            self.valueless = Some((ObjectKey { object: object.clone(), entry: None }, record));
        }
        self.object = Some((object, head));
        Ok(())
    }

    fn has_many_rows(&self, head: &Head) -> bool {
        head.entries > JUMP_ROWS || self.deletion.is_some()
    }

    /// Skips the object's remaining rows if none of its further entries can match.
    fn pass(&mut self, key: &ObjectKey) {
        let Some((object, head)) = &self.object else { return };
        if !self.has_many_rows(head) {
            return;
        }
        let beyond = match (self.selection.entry_head(object), &key.entry) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(head), Some(entry)) => entry.as_str() > head && !entry.as_str().starts_with(head),
        };
        if beyond {
            let next = layout::object_end(object);
            self.seek(next);
        } else if key.entry.is_none() && self.selection.entries().start.is_none() {
            let first = self.selection.entry_head(object).unwrap_or("").to_owned();
            if !first.is_empty() {
                let from = layout::entries_from(object, &first);
                self.seek(from);
            }
        }
    }

    /// Returns the head of the object whose value was encountered, or `None` if its values are hidden. A scan
    /// starts at a head, so each object is entered before its values unless it was deleted.
    fn head_of(&mut self, object: &ObjectId) -> Result<Option<Head>> {
        if let Some((entered, head)) = &self.object
            && entered == object
        {
            return Ok((!self.has_expired).then_some(*head));
        }
        if self.visibility.deletion(self.view, object)?.is_none() {
            return Err(Error::Internal(format!("object {object} has a value but no head")));
        }
        self.seek(layout::object_end(object));
        Ok(None)
    }

    fn step(&mut self) -> Option<Result<(ObjectKey, Record)>> {
        loop {
            if let Some((key, record)) = self.own.take()
                && let Some(found) = self.inspect_value(key, &record.into()).transpose()
            {
                return Some(found);
            }
            let found = match self.rows.next() {
                Some(Ok((key, row))) => self.inspect_row(&key, &row),
                Some(Err(error)) => Err(error.into()),
                None => {
                    self.rows = Box::new(std::iter::empty());
                    return self.valueless.take().map(Ok);
                }
            };
            if let Some(found) = found.transpose() {
                return Some(found);
            }
        }
    }

    fn inspect_row(&mut self, key: &Bytes, row: &RowStart) -> Result<Option<(ObjectKey, Record)>> {
        match layout::parse_row(key)? {
            Row::Head(object) => {
                let before = self.valueless.take();
                let row = layout::decode_head_row(&row.bytes)?;
                self.has_expired = self.visibility.object_has_expired(self.view, &object, &row)?;
                self.deletion = self.visibility.deletion(self.view, &object)?;
                let is_alone = row.head.entries == 0 && self.deletion.is_none() && before.is_none();
                if let Some(record) = row.value.as_ref().filter(|_| is_alone) {
                    return self.inspect_only_value(object, row.head, record);
                }
                self.own =
                    row.value.map(|record| (ObjectKey { object: object.clone(), entry: None }, record));
                self.enter(object, row.head)?;
                Ok(before)
            }
            Row::Key(key) => self.inspect_value(key, row),
        }
    }

    /// Like [`Listing::inspect_value`], for the usual object that consists of one row.
    fn inspect_only_value(
        &mut self,
        object: ObjectId,
        head: Head,
        record: &Bytes,
    ) -> Result<Option<(ObjectKey, Record)>> {
        self.object = Some((object.clone(), head));
        let key = ObjectKey { object, entry: None };
        let passed = self.after.as_ref().is_some_and(|after| key <= *after);
        if self.has_expired || passed || !self.selection.contains(&key) {
            return Ok(None);
        }
        let stored = layout::decode_stored(record)?;
        Ok((!self.visibility.hides(None, &key, stored.summary())).then(|| (key, head.record(stored))))
    }

    fn inspect_value(&mut self, key: ObjectKey, row: &RowStart) -> Result<Option<(ObjectKey, Record)>> {
        let Some(head) = self.head_of(&key.object)? else { return Ok(None) };
        let passed = self.after.as_ref().is_some_and(|after| key <= *after);
        let is_selected = !passed && self.selection.contains(&key);
        let stored =
            (is_selected || self.valueless.is_some()).then(|| layout::decode_start(row)).transpose()?;
        let found = match stored
            .filter(|(_, summary)| !self.visibility.hides(self.deletion.as_ref(), &key, *summary))
        {
            Some((mut stored, _)) if is_selected => {
                if self.selection.has_payloads() {
                    stored = layout::complete(self.view, &key, row, stored)?;
                }
                self.valueless = None;
                Some(head.record(stored))
            }
            Some((stored, _)) => {
                if let Some((_, record)) = &mut self.valueless {
                    record.time = record.time.max(stored.time);
                }
                None
            }
            None => None,
        };
        self.pass(&key);
        Ok(found.map(|record| (key, record)))
    }
}

impl Iterator for Listing<'_> {
    type Item = Result<(ObjectKey, Record)>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.done {
            return None;
        }
        let next = self.step();
        self.done = !matches!(next, Some(Ok(_)));
        next
    }
}
