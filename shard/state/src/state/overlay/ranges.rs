//! Ordered reads of an overlay: the rows of the view, merged with the changes.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use odgm_shard_protocol::object::{EntryName, ObjectId, ObjectKey};
use odgm_storage::data::{Direction, Keyspace};

use super::Overlay;
use crate::Result;
use crate::state::deletion::{self, Deletion, RemovalBudget};
use crate::state::layout::{self, Row, Summary};

/// Maximum number of entries to read through instead of seeking; see [`crate::state::listing`].
const JUMP_ENTRIES: u64 = 32;

impl Overlay<'_> {
    /// Returns the names of all entries of an object, in order.
    pub fn entries(&self, object: &ObjectId) -> Result<Vec<EntryName>> {
        let mut unlimited = RemovalBudget::UNLIMITED;
        let (rows, _) = self.entry_rows(object, None, &mut unlimited)?;
        Ok(rows.into_iter().filter_map(|(key, _)| key.entry).collect())
    }

    /// Returns the next entry rows of an object in order, including deleted ones: as many as the budget
    /// allows, but at least one. Also returns whether they are the last.
    pub(crate) fn entry_rows(
        &self,
        object: &ObjectId,
        after: Option<&EntryName>,
        budget: &mut RemovalBudget,
    ) -> Result<(Vec<(ObjectKey, Summary)>, bool)> {
        let after = ObjectKey { object: object.clone(), entry: after.cloned() };
        let (from, to) = (layout::value_key(&after), layout::object_end(object));
        let mut stored = layout::summaries(self.view, from, to);
        let changed = self.values.range((Bound::Excluded(after), Bound::Unbounded));
        let mut changed = changed.take_while(|(key, _)| key.object == *object).peekable();
        let (mut rows, mut next_stored) = (Vec::new(), stored.next().transpose()?);
        loop {
            let first_changed =
                changed.next_if(|(key, _)| next_stored.as_ref().is_none_or(|(stored, _)| *key <= stored));
            let row = match first_changed {
                Some((key, record)) => {
                    if next_stored.as_ref().is_some_and(|(stored, _)| stored == key) {
                        next_stored = stored.next().transpose()?;
                    }
                    let Some(record) = record else { continue };
                    (key.clone(), record.summary())
                }
                None => match next_stored {
                    Some(row) => {
                        next_stored = stored.next().transpose()?;
                        row
                    }
                    None => return Ok((rows, true)),
                },
            };
            if budget.is_spent() && !rows.is_empty() {
                return Ok((rows, false));
            }
            budget.spend(row.1.bytes);
            rows.push(row);
        }
    }

    /// Returns the first unfinished deletion after an object.
    pub fn deletion_after(&self, after: Option<&ObjectId>) -> Result<Option<(ObjectId, Deletion)>> {
        let unchanged = |object: &ObjectId| !self.deletions.contains_key(object);
        let mut stored = deletion::objects_after(self.view, after);
        let stored = stored.find(|object| object.as_ref().map_or(true, unchanged)).transpose()?;
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let changed = self.deletions.range((from, Bound::Unbounded)).find(|(_, deletion)| deletion.is_some());
        let first = stored.into_iter().chain(changed.map(|(object, _)| object.clone())).min();
        let Some(object) = first else { return Ok(None) };
        Ok(self.deletion(&object)?.map(|deletion| (object, deletion)))
    }

    /// Returns the first row of a lock or work queue with a key in `from..to`.
    pub(crate) fn first_index_row(&self, from: Bytes, to: Bytes) -> Result<Option<(Bytes, Bytes)>> {
        let (from, to) = (Bound::Included(from), Bound::Excluded(to));
        let mut changed = self.index_rows.range((from.clone(), to.clone()));
        let changed = changed.find_map(|(key, row)| Some((key.clone(), row.clone()?)));
        let mut stored = self.view.scan(Keyspace::Index, from, to, Direction::Forward);
        let stored = stored.find(|row| !row.as_ref().is_ok_and(|(key, _)| self.index_rows.contains_key(key)));
        Ok(stored.transpose()?.into_iter().chain(changed).min())
    }

    /// Returns up to `limit` objects that follow `after` in the current state, in order.
    pub(crate) fn objects_after(&self, after: Option<&ObjectId>, limit: usize) -> Result<Vec<ObjectId>> {
        let mut present = BTreeSet::new();
        let mut from = after.map_or(Bound::Unbounded, |after| Bound::Included(layout::object_end(after)));
        'seek: loop {
            let mut passed = 0;
            for row in self.view.scan_starts(Keyspace::Data, from, Bound::Unbounded, Direction::Forward) {
                match layout::parse_row(&row?.0)? {
                    Row::Head(object) => {
                        passed = 0;
                        if self.heads.get(&object).is_none_or(|cell| cell.record.is_some()) {
                            present.insert(object);
                        }
                        if present.len() >= limit {
                            break 'seek;
                        }
                    }
                    Row::Key(key) if passed >= JUMP_ENTRIES => {
                        from = Bound::Included(layout::object_end(&key.object));
                        continue 'seek;
                    }
                    Row::Key(_) => passed += 1,
                }
            }
            break;
        }
        let fresh = self.heads.iter().filter(|(_, cell)| cell.record.is_some()).map(|(object, _)| object);
        present.extend(fresh.filter(|object| after.is_none_or(|after| *object > after)).cloned());
        Ok(present.into_iter().take(limit).collect())
    }
}
