//! A listing in descending order. The scan only finds the keys, because the head of an object, which decides what is
//! visible, comes last.

use std::ops::Bound;

use bytes::Bytes;
use odgm_shard_protocol::object::{ObjectId, ObjectKey};
use odgm_storage::data::{Direction, Keyspace, RowStarts};

use super::layout::{self, Row};
use super::listing::{Listing, row_range};
use super::view::{ObjectView, Records};
use crate::Result;
use crate::state::{Record, Selection};

impl ObjectView {
    /// Iterates over the keys of [`ObjectView::list`] that precede `before`, the last first. `check` is called for each
    /// row, and ends the list with its error.
    pub fn list_backward<'a>(
        &'a self,
        selection: &'a Selection,
        before: Option<&ObjectKey>,
        check: &'a (dyn Fn() -> Result<()> + Sync),
    ) -> Result<Records<'a>> {
        let data = self.healthy()?;
        let Some((from, to)) = row_range(selection) else { return Ok(Box::new(std::iter::empty())) };
        let scan = move |to: Option<Bytes>| -> RowStarts<'a> {
            if to.as_ref().is_some_and(|to| *to <= from) {
                return Box::new(std::iter::empty());
            }
            let from = if from.is_empty() { Bound::Unbounded } else { Bound::Included(from.clone()) };
            data.scan_starts(
                Keyspace::Data,
                from,
                to.map_or(Bound::Unbounded, Bound::Excluded),
                Direction::Backward,
            )
        };
        let resume = before.map(|key| {
            if key.entry.is_some() { layout::value_key(key) } else { layout::head_key(&key.object) }
        });
        let mut rows = scan(to.into_iter().chain(resume).min());
        let mut next = move || {
            while let Some((row, _)) = rows.next().transpose()? {
                check()?;
                let found = match layout::parse_row(&row)? {
                    Row::Head(object) if selection.contains_own(&object) => {
                        self.listed_object(selection, object)?
                    }
                    Row::Head(_) | Row::Key(ObjectKey { entry: None, .. }) => None,
                    Row::Key(key) if selection.contains(&key) => self.listed_key(selection, key)?,
                    Row::Key(key) => {
                        if let Some(to) = skip_to(selection, &key) {
                            rows = scan(Some(to));
                        }
                        None
                    }
                };
                if found.is_some() {
                    return Ok(found);
                }
            }
            Ok(None)
        };
        Ok(Box::new(std::iter::from_fn(move || next().transpose())))
    }

    fn listed_key(&self, selection: &Selection, key: ObjectKey) -> Result<Option<(ObjectKey, Record)>> {
        let record = if selection.has_payloads() { self.get(&key)? } else { self.describe(&key)? };
        Ok(record.map(|record| (key, record)))
    }

    /// An object without a value is listed unless one of its entries is.
    fn listed_object(&self, selection: &Selection, object: ObjectId) -> Result<Option<(ObjectKey, Record)>> {
        if let Some(found) = self.listed_key(selection, ObjectKey { object: object.clone(), entry: None })? {
            return Ok(Some(found));
        }
        let names = selection.clone().without_payloads();
        let first = Listing::of_object(self.healthy()?, &self.visibility, &names, &object, None).next();
        Ok(first.transpose()?.filter(|(key, _)| key.entry.is_none()))
    }
}

/// Returns the row before which the scan continues after an entry that is not selected, if it can leave some out.
fn skip_to(selection: &Selection, key: &ObjectKey) -> Option<Bytes> {
    let name = key.entry.as_ref()?.as_str();
    let is_in_range = selection.entries().start.as_deref().is_none_or(|start| start <= name);
    match selection.entry_head(&key.object).filter(|head| is_in_range && *head <= name) {
        None => Some(layout::entries_from(&key.object, "")),
        Some(head) if name.starts_with(head) => None,
        Some(head) => layout::prefix_end(&layout::entries_from(&key.object, head)),
    }
}
