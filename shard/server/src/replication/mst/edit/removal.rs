//! Removes the keys covered by an object's deletion, a bounded number at a time.
//!
//! The remaining keys stay in place with their items, and the head continues to count them. A [`Deletion`]
//! hides them from readers and other replicas, and the replica keeps its tombstones until the last step is
//! done.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use odgm_shard_protocol::object::{EntryName, ObjectId, ObjectKey};
use odgm_storage::data::{DataView, Direction, Keyspace};

use super::{Edit, read_item};
use crate::Result;
use crate::replication::mst::item::{self, Item, Slot};
use crate::replication::mst::stamp::Stamp;
use crate::state::deletion::{Deletion, RemovalBudget};
use crate::state::layout;

impl<'a> Edit<'a> {
    /// Removes the keys covered by a new object deletion, within the budget of the batch.
    pub(super) fn begin_removal(&mut self, object: &ObjectId) -> Result<()> {
        let mut budget = self.overlay.removal_budget.unwrap_or(RemovalBudget::UNLIMITED);
        self.remove_next(object, None, &mut budget)?;
        self.overlay.removal_budget = self.overlay.removal_budget.and(Some(budget));
        Ok(())
    }

    /// Advances the first unfinished deletions by one step.
    pub(super) fn continue_removals(&mut self) -> Result<()> {
        let (mut budget, mut last) = (RemovalBudget::STEP, None);
        while !budget.is_spent()
            && let Some((object, deletion)) = self.overlay.deletion_after(last.as_ref())?
        {
            budget.spend(0);
            self.remove_next(&object, deletion.after, &mut budget)?;
            last = Some(object);
        }
        Ok(())
    }

    /// Returns whether a key is still stored although its object's deletion covers it.
    pub(super) fn is_covered(&self, key: &ObjectKey) -> Result<bool> {
        let Some(deletion) = self.item(&layout::head_key(&key.object))? else { return Ok(false) };
        Ok(self.item(&layout::value_key(key))?.is_some_and(|item| item.stamp <= deletion.stamp))
    }

    /// Removes a key with its item if the deletion of its object covers it.
    pub(super) fn remove_if_covered(&mut self, key: &ObjectKey) -> Result<()> {
        if self.is_covered(key)? {
            self.remove_with_item(key)?;
        }
        Ok(())
    }

    /// Returns a lazy, unordered iterator over the stamps of an object's keys.
    pub(super) fn stamps_of(&self, object: &ObjectId) -> impl Iterator<Item = Result<Stamp>> + use<'_, 'a> {
        let (head, end) = (layout::head_key(object), layout::object_end(object));
        let stored = self.unchanged_items(&head, &end).map(|found| Ok(found?.1.stamp));
        let changed = self.items.range((Bound::Excluded(head), Bound::Excluded(end)));
        changed.filter_map(|(_, cell)| Some(Ok(cell.after?.stamp))).chain(stored)
    }

    fn remove_next(
        &mut self,
        object: &ObjectId,
        mut after: Option<EntryName>,
        budget: &mut RemovalBudget,
    ) -> Result<()> {
        let Some(Item { stamp, .. }) = self.item(&layout::head_key(object))? else {
            return self.executor().store_deletion(object, None);
        };
        let (items, mut is_last) = self.entry_items(object, after.clone(), budget.entries.max(1))?;
        for (number, (slot, item)) in items.into_iter().enumerate() {
            if number > 0 && budget.is_spent() {
                is_last = false;
                break;
            }
            let Slot::Key(key) = Slot::parse(&slot)? else { continue };
            budget.spend(if item.stamp <= stamp { self.remove_with_item(&key)? } else { 0 });
            after = key.entry;
        }
        // An index must not find the object by a hidden entry.
        let indexed: Vec<_> =
            self.settings.indexes.iter().map(|index| index.spec.source.key(object)).collect();
        let own = ObjectKey { object: object.clone(), entry: None };
        for key in indexed.iter().filter(|_| !is_last).chain([&own]) {
            self.remove_if_covered(key)?;
        }
        let deletion = Deletion {
            time: stamp.time,
            after,
            created_revision: 0,
            version: 0,
            owes_value_event: false,
            is_in_head: true,
        };
        self.executor().store_deletion(object, (!is_last).then_some(deletion))
    }

    /// Removes a key and its item; returns the size of the value, or 0 if there was none.
    fn remove_with_item(&mut self, key: &ObjectKey) -> Result<u64> {
        let value = self.overlay.summary(key)?;
        if value.is_some() {
            self.executor().remove(key.clone())?;
        }
        self.set_item(&layout::value_key(key), None)?;
        Ok(value.map_or(0, |value| value.bytes))
    }

    /// Returns the next items of an object's entries: up to `limit` from the view, plus the changed items in
    /// that range. Also returns whether they are the last.
    fn entry_items(
        &self,
        object: &ObjectId,
        after: Option<EntryName>,
        limit: u64,
    ) -> Result<(BTreeMap<Bytes, Item>, bool)> {
        let after = layout::value_key(&ObjectKey { object: object.clone(), entry: after });
        let (mut end, mut is_last, mut found) = (layout::object_end(object), true, BTreeMap::new());
        for row in self.unchanged_items(&after, &end) {
            let (slot, item) = row?;
            if found.len() as u64 == limit {
                (end, is_last) = (slot, false);
                break;
            }
            found.insert(slot, item);
        }
        let changed = self.items.range((Bound::Excluded(after), Bound::Excluded(end)));
        found.extend(changed.filter_map(|(slot, cell)| Some((slot.clone(), cell.after?))));
        Ok((found, is_last))
    }

    /// Returns the view's items between two slots that this batch has not changed.
    fn unchanged_items(
        &self,
        after: &[u8],
        before: &[u8],
    ) -> impl Iterator<Item = Result<(Bytes, Item)>> + use<'_, 'a> {
        let (from, to) = (Bound::Excluded(item::item_key(after)), Bound::Excluded(item::item_key(before)));
        let rows = self.view.scan(Keyspace::Index, from, to, Direction::Forward).map(|row| {
            let (key, row) = row?;
            Ok((item::slot_of(&key), layout::decode_record("item", &row)?))
        });
        rows.filter(|row: &Result<(Bytes, Item)>| {
            !row.as_ref().is_ok_and(|(slot, _)| self.items.contains_key(slot))
        })
    }
}

/// Returns whether a stored item is awaiting removal. Such an item is not sent, because the receiver may
/// already have dropped the tombstone.
pub(in crate::replication::mst) fn is_being_removed(
    view: &dyn DataView,
    slot: &[u8],
    item: &Item,
) -> Result<bool> {
    let Slot::Key(key) = Slot::parse(slot)? else { return Ok(false) };
    Ok(read_item(view, &layout::head_key(&key.object))?.is_some_and(|deletion| item.stamp <= deletion.stamp))
}
