//! The changes of one apply call so far, layered over the previous state. All reads go through the overlay,
//! so the commands of a call see each other's effects, and each row is written at most once. Of the values
//! that were only read, just the last is cached, because a small command may name many large values.

mod ranges;

use std::collections::BTreeMap;

use ahash::{HashMap, HashMapExt};
use bytes::Bytes;
use odgm_shard_protocol::object::{ObjectId, ObjectKey};
use odgm_storage::data::{DataView, Keyspace, RowStart, WriteBatch};

use super::copying::Copying;
use super::counters::Counters;
use super::deletion::{self, Deletion, RemovalBudget};
use super::layout::{self, Head, RowFormat, Stored, Summary, read_head_row};
use super::recent::{RecentHeads, StoredHead};
use super::trail::Trail;
use crate::Result;

/// The current state of an object's head.
#[derive(Debug, Clone, Copy)]
struct HeadCell {
    record: Option<Head>,
    /// The head as stored in the view.
    stored: Option<StoredHead>,
    /// The format in effect at the object's last change; `None` if the head need not be written.
    changed: Option<RowFormat>,
}

/// The state of a record before a transaction changed it.
enum Undo {
    Head(ObjectId, HeadCell),
    /// `None` if the overlay had no change for the key.
    Value(ObjectKey, Option<Option<Stored>>),
    Deletion(ObjectId, Option<Option<Deletion>>),
    IndexRow(Bytes, Option<Option<Bytes>>),
}

/// Uncommitted changes over a view.
pub struct Overlay<'a> {
    view: &'a dyn DataView,
    recent: RecentHeads,
    heads: HashMap<ObjectId, HeadCell>,
    /// The changed values, in row order, so that an object's entries can be found.
    values: BTreeMap<ObjectKey, Option<Stored>>,
    /// The value most recently read from the view. It lacks its payload if the start of its row does.
    last_read: Option<(ObjectKey, Option<(RowStart, Stored)>)>,
    /// The changed deletions.
    deletions: BTreeMap<ObjectId, Option<Deletion>>,
    view_has_deletions: bool,
    /// The amount that deletes may still remove. Without a budget, an object is deleted in a single step.
    pub removal_budget: Option<RemovalBudget>,
    /// Whether a delete leaves the entries that exceed the budget to the caller; see
    /// [`Deletion::is_in_head`].
    pub leaves_entries: bool,
    /// Bytes of existing values that the current log entry has rewritten.
    pub(crate) rewritten_bytes: u64,
    pub(super) trail: Trail,
    pub(super) copying: Copying,
    /// The changed rows of locks and work queues.
    index_rows: BTreeMap<Bytes, Option<Bytes>>,
    /// Rows derived from the other rows, in the order in which they were changed.
    derived: WriteBatch,
    undo: Option<Undos>,
}

impl std::fmt::Debug for Overlay<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Overlay").finish_non_exhaustive()
    }
}

/// The undo log of a transaction.
#[derive(Default)]
struct Undos {
    rows: Vec<Undo>,
    /// The number of derived rows when the transaction began.
    derived: usize,
    /// The same for the notes of the trail.
    notes: usize,
}

impl<'a> Overlay<'a> {
    /// Creates an overlay over a view. `recent` caches some of the view's heads.
    pub fn new(view: &'a dyn DataView, recent: RecentHeads) -> Self {
        Overlay {
            view,
            recent,
            heads: HashMap::new(),
            values: BTreeMap::new(),
            last_read: None,
            deletions: BTreeMap::new(),
            view_has_deletions: false,
            removal_budget: None,
            leaves_entries: false,
            rewritten_bytes: 0,
            trail: Trail::default(),
            copying: Copying::default(),
            index_rows: BTreeMap::new(),
            derived: WriteBatch::default(),
            undo: None,
        }
    }

    /// Configures the overlay with the counters of the view.
    pub fn with_counters(self, counters: &Counters) -> Self {
        Overlay { view_has_deletions: counters.has_deletions(), ..self }
    }

    /// Limits what deletes remove from now on, if the partition allows that and no budget is set.
    pub fn limit_removals(&mut self, counters: &Counters) {
        if counters.limits.is_some() {
            self.removal_budget.get_or_insert(RemovalBudget::LOG_ENTRY);
        }
    }

    /// Returns the state before the changes.
    pub(crate) fn view(&self) -> &'a dyn DataView {
        self.view
    }

    pub fn head(&mut self, object: &ObjectId) -> Result<Option<Head>> {
        Ok(self.head_cell(object)?.record)
    }

    fn head_cell(&mut self, object: &ObjectId) -> Result<HeadCell> {
        if let Some(cell) = self.heads.get(object) {
            return Ok(*cell);
        }
        let stored = match self.recent.get(object) {
            Some(stored) => stored,
            None => read_head_row(self.view, object)?.as_ref().map(StoredHead::of).transpose()?,
        };
        let cell = HeadCell { record: stored.map(|stored| stored.head), stored, changed: None };
        self.heads.insert(object.clone(), cell);
        Ok(cell)
    }

    pub fn set_head(&mut self, object: &ObjectId, record: Option<Head>, format: RowFormat) -> Result<()> {
        let before = self.head_cell(object)?;
        self.heads.insert(object.clone(), HeadCell { record, changed: Some(format), ..before });
        if let Some(undo) = &mut self.undo {
            undo.rows.push(Undo::Head(object.clone(), before));
        }
        Ok(())
    }

    /// Returns the value of a key.
    pub fn value(&mut self, key: &ObjectKey) -> Result<Option<&Stored>> {
        let deletion = if key.entry.is_some() { self.deletion(&key.object)? } else { None };
        Ok(self
            .row(key)?
            .filter(|stored| deletion.is_none_or(|deletion| !deletion.has_detached(stored.time))))
    }

    /// Returns the summary of [`Overlay::value`]. For an object's own value it is often known without a read.
    pub fn summary(&mut self, key: &ObjectKey) -> Result<Option<Summary>> {
        if key.entry.is_none()
            && !self.values.contains_key(key)
            && let Some(summary) = self.head_cell(&key.object)?.stored.and_then(|stored| stored.value)
        {
            return Ok(Some(summary));
        }
        let deletion = if key.entry.is_some() { self.deletion(&key.object)? } else { None };
        Ok(self
            .row_summary(key)?
            .filter(|value| deletion.is_none_or(|deletion| !deletion.has_detached(value.time))))
    }

    /// Returns the summary of [`Overlay::row`], and reads no large payload.
    pub(super) fn row_summary(&mut self, key: &ObjectKey) -> Result<Option<Summary>> {
        if let Some(changed) = self.values.get(key) {
            return Ok(changed.as_ref().map(Stored::summary));
        }
        self.read_start(key)?;
        let Some((_, Some((start, stored)))) = &self.last_read else { return Ok(None) };
        Ok(Some(Summary { bytes: (stored.value.size() + start.unread()) as u64, ..stored.summary() }))
    }

    fn read_start(&mut self, key: &ObjectKey) -> Result<()> {
        if self.last_read.as_ref().is_none_or(|(read, _)| read != key) {
            let start = layout::read_start(self.view, key)?;
            let stored = start.as_ref().map(|start| layout::decode_stored(&start.bytes)).transpose()?;
            self.last_read = Some((key.clone(), start.zip(stored)));
        }
        Ok(())
    }

    /// Returns the contents of a key's row, even if it belongs to a deleted entry.
    pub(crate) fn row(&mut self, key: &ObjectKey) -> Result<Option<&Stored>> {
        if self.values.contains_key(key) {
            return Ok(self.changed_value(key));
        }
        self.read_start(key)?;
        let Some((_, Some((start, stored)))) = &mut self.last_read else { return Ok(None) };
        self.copying.add(start.len);
        if start.unread() > 0 {
            *stored = layout::complete(self.view, key, start, stored.clone())?;
            start.len = start.bytes.len();
        }
        Ok(Some(stored))
    }

    /// Returns the value of a key if it was set in this overlay.
    pub(super) fn changed_value(&self, key: &ObjectKey) -> Option<&Stored> {
        self.values.get(key)?.as_ref()
    }

    /// Sets a value. An object's own value must be set together with [`Overlay::set_head`].
    pub fn set_value(&mut self, key: &ObjectKey, record: Option<Stored>) {
        let before = self.values.insert(key.clone(), record);
        if let Some(undo) = &mut self.undo {
            undo.rows.push(Undo::Value(key.clone(), before));
        }
    }

    /// Returns the unfinished deletion of an object.
    pub(crate) fn deletion(&self, object: &ObjectId) -> Result<Option<Deletion>> {
        match self.deletions.get(object) {
            Some(changed) => Ok(changed.clone()),
            None if self.view_has_deletions => deletion::read(self.view, object),
            None => Ok(None),
        }
    }

    pub(crate) fn set_deletion(&mut self, object: &ObjectId, record: Option<Deletion>) {
        let before = self.deletions.insert(object.clone(), record);
        if let Some(undo) = &mut self.undo {
            undo.rows.push(Undo::Deletion(object.clone(), before));
        }
    }

    /// Returns a row of a lock or work queue.
    pub(crate) fn index_row(&self, key: &Bytes) -> Result<Option<Bytes>> {
        self.changed_index_row(key).map_or_else(|| Ok(self.view.get(Keyspace::Index, key)?), Ok)
    }

    pub(super) fn changed_index_row(&self, key: &Bytes) -> Option<Option<Bytes>> {
        self.index_rows.get(key).cloned()
    }

    pub(crate) fn set_index_row(&mut self, key: Bytes, row: Option<Bytes>) {
        let before = self.index_rows.insert(key.clone(), row);
        if let Some(undo) = &mut self.undo {
            undo.rows.push(Undo::IndexRow(key, before));
        }
    }

    /// Returns the batch of rows derived from the object rows.
    pub(crate) fn derived(&mut self) -> &mut WriteBatch {
        &mut self.derived
    }

    /// Begins a transaction: later changes can be rolled back.
    pub(crate) fn begin(&mut self) {
        self.undo = Some(Undos {
            rows: Vec::new(),
            derived: self.derived.operations.len(),
            notes: self.trail.notes.len(),
        });
    }

    /// Keeps the changes made since `begin`.
    pub(crate) fn keep(&mut self) {
        self.undo = None;
    }

    /// Rolls back the changes made since `begin`.
    pub(crate) fn roll_back(&mut self) {
        let Some(undos) = self.undo.take() else { return };
        self.derived.operations.truncate(undos.derived);
        self.trail.notes.truncate(undos.notes);
        for undo in undos.rows.into_iter().rev() {
            match undo {
                Undo::Head(object, before) => {
                    self.heads.insert(object, before);
                }
                Undo::Value(key, before) => {
                    match before {
                        Some(record) => self.values.insert(key, record),
                        None => self.values.remove(&key),
                    };
                }
                Undo::IndexRow(key, before) => {
                    match before {
                        Some(row) => self.index_rows.insert(key, row),
                        None => self.index_rows.remove(&key),
                    };
                }
                Undo::Deletion(object, before) => {
                    match before {
                        Some(record) => self.deletions.insert(object, record),
                        None => self.deletions.remove(&object),
                    };
                }
            }
        }
    }

    /// Returns the batch to write and the head cache that is valid after the write.
    pub fn into_batch(mut self) -> Result<(WriteBatch, RecentHeads)> {
        for (object, cell) in std::mem::take(&mut self.heads) {
            if let Some(format) = cell.changed {
                self.write_object(object, cell, format)?;
            }
        }
        for (key, record) in std::mem::take(&mut self.values) {
            assert!(key.entry.is_some(), "the value of {} was set without its head", key.object);
            self.write_value(&key, record.as_ref());
        }
        for (object, record) in &self.deletions {
            let row = record.as_ref().map(layout::encode_record);
            self.derived.operations.push((Keyspace::Meta, deletion::key(object), row));
        }
        let index_rows = self.index_rows.into_iter().map(|(key, row)| (Keyspace::Index, key, row));
        self.derived.operations.extend(index_rows);
        Ok((self.derived, self.recent))
    }

    /// Writes a head and the own value. They share a row only while the object has no entries, because each
    /// change of an entry rewrites the head.
    fn write_object(&mut self, object: ObjectId, cell: HeadCell, format: RowFormat) -> Result<()> {
        let own = ObjectKey { object, entry: None };
        let may_share = format == RowFormat::Combined && cell.record.is_some_and(|head| head.entries == 0);
        let has_shared = cell.stored.is_some_and(|stored| stored.holds_value);
        let had_row = !has_shared && cell.stored.is_some_and(|stored| stored.head.has_value);
        let (value, dirty) = match self.values.remove(&own) {
            Some(value) => (value, true),
            // The value may move between the head row and its own row.
            None if may_share || has_shared => {
                let small = layout::read_start(self.view, &own)?.filter(|start| start.unread() == 0);
                (small.map(|start| layout::decode_stored(&start.bytes)).transpose()?, false)
            }
            None => (None, false),
        };
        let shared = value.as_ref().filter(|value| may_share && value.fits_head_row());
        let holds_value = shared.is_some();
        let separate = value.as_ref().filter(|_| !holds_value);
        if (dirty || holds_value != has_shared) && (had_row || separate.is_some()) {
            self.write_value(&own, separate);
        }
        let row = cell.record.map(|head| layout::encode_head_row(&head, shared));
        self.derived.operations.push((Keyspace::Data, layout::head_key(&own.object), row));
        let unchanged = cell.stored.and_then(|stored| stored.value).filter(|_| !dirty);
        let value = value.as_ref().map(Stored::summary).or(unchanged);
        self.recent.set(own.object, cell.record.map(|head| StoredHead { head, holds_value, value }));
        Ok(())
    }

    fn write_value(&mut self, key: &ObjectKey, record: Option<&Stored>) {
        self.derived.operations.push((
            Keyspace::Data,
            layout::value_key(key),
            record.map(layout::encode_stored),
        ));
    }
}
