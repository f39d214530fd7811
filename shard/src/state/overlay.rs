//! What one apply call has changed so far, over the state before it: every read goes through here, so
//! commands of the call see each other's effects, and each row is read and written at most once.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;

use odgm_storage::data::{DataView, Direction, Keyspace, WriteBatch};

use super::layout::{self, Head, Row, RowFormat, Stored};
use super::recent::{RecentHeads, StoredHead};
use super::view::{read_head_row, read_value};
use crate::Result;
use crate::object::{EntryName, ObjectId, ObjectKey};

/// Entries that are read over rather than jumped, see [`super::listing`].
const JUMP_ENTRIES: u64 = 32;

/// An object's head as it is now.
#[derive(Debug, Clone, Copy)]
struct HeadCell {
    record: Option<Head>,
    /// What the view has.
    stored: Option<StoredHead>,
    /// The format in which the object was changed last; `None` when it is not to be written.
    changed: Option<RowFormat>,
}

/// A key's value as it is now, and whether it is still to be written.
#[derive(Debug, Clone)]
struct ValueCell {
    record: Option<Stored>,
    dirty: bool,
}

/// What a record was before a transaction changed it.
enum Undo {
    Head(ObjectId, HeadCell),
    Value(ObjectKey, Option<ValueCell>),
}

/// Uncommitted changes over a view.
pub(crate) struct Overlay<'a> {
    view: &'a dyn DataView,
    recent: RecentHeads,
    heads: HashMap<ObjectId, HeadCell>,
    /// Ordered as the rows are, so that an object's entries are found.
    values: BTreeMap<ObjectKey, ValueCell>,
    /// Rows that follow from the others, in the order in which they were changed.
    derived: WriteBatch,
    undo: Option<Undos>,
}

/// What takes a transaction back.
#[derive(Default)]
struct Undos {
    rows: Vec<Undo>,
    /// How many derived rows there were.
    derived: usize,
}

impl<'a> Overlay<'a> {
    /// Over a view, of which `recent` knows a part.
    pub(crate) fn new(view: &'a dyn DataView, recent: RecentHeads) -> Self {
        Overlay {
            view,
            recent,
            heads: HashMap::new(),
            values: BTreeMap::new(),
            derived: WriteBatch::default(),
            undo: None,
        }
    }

    /// The state before the changes.
    pub(crate) fn view(&self) -> &'a dyn DataView {
        self.view
    }

    pub(crate) fn head(&mut self, object: &ObjectId) -> Result<Option<Head>> {
        Ok(self.head_cell(object)?.record)
    }

    fn head_cell(&mut self, object: &ObjectId) -> Result<HeadCell> {
        if let Some(cell) = self.heads.get(object) {
            return Ok(*cell);
        }
        let stored = match self.recent.get(object) {
            Some(stored) => stored,
            None => read_head_row(self.view, object)?.map(StoredHead::from),
        };
        let cell = HeadCell { record: stored.map(|stored| stored.head), stored, changed: None };
        self.heads.insert(object.clone(), cell);
        Ok(cell)
    }

    pub(crate) fn set_head(
        &mut self,
        object: &ObjectId,
        record: Option<Head>,
        format: RowFormat,
    ) -> Result<()> {
        let before = self.head_cell(object)?;
        self.heads.insert(object.clone(), HeadCell { record, changed: Some(format), ..before });
        if let Some(undo) = &mut self.undo {
            undo.rows.push(Undo::Head(object.clone(), before));
        }
        Ok(())
    }

    pub(crate) fn value(&mut self, key: &ObjectKey) -> Result<Option<&Stored>> {
        if !self.values.contains_key(key) {
            self.values.insert(key.clone(), ValueCell { record: read_value(self.view, key)?, dirty: false });
        }
        Ok(self.values.get(key).and_then(|cell| cell.record.as_ref()))
    }

    /// Only together with [`Overlay::set_head`] for its object.
    pub(crate) fn set_value(&mut self, key: &ObjectKey, record: Option<Stored>) {
        let before = self.values.insert(key.clone(), ValueCell { record, dirty: true });
        if let Some(undo) = &mut self.undo {
            undo.rows.push(Undo::Value(key.clone(), before));
        }
    }

    /// The names of an object's entries as they are now, in order.
    pub(crate) fn entries(&self, object: &ObjectId) -> Result<Vec<EntryName>> {
        let mut present = BTreeMap::new();
        let from = Bound::Included(layout::entries_from(object, ""));
        let to = Bound::Excluded(layout::object_end(object));
        for row in self.view.scan(Keyspace::Data, from, to, Direction::Forward) {
            if let Row::Key(ObjectKey { entry: Some(entry), .. }) = layout::parse_row(&row?.0)? {
                present.insert(entry, true);
            }
        }
        let own = ObjectKey { object: object.clone(), entry: None };
        let changed = self.values.range((Bound::Excluded(own), Bound::Unbounded));
        for (key, cell) in changed.take_while(|(key, _)| key.object == *object) {
            if let Some(entry) = &key.entry {
                present.insert(entry.clone(), cell.record.is_some());
            }
        }
        Ok(present.into_iter().filter_map(|(entry, is_there)| is_there.then_some(entry)).collect())
    }

    /// The first objects behind one, as they are now, in order.
    pub(crate) fn objects_after(&self, after: Option<&ObjectId>, limit: usize) -> Result<Vec<ObjectId>> {
        let mut present = BTreeSet::new();
        let mut from = after.map_or(Bound::Unbounded, |after| Bound::Included(layout::object_end(after)));
        'seek: loop {
            for row in self.view.scan(Keyspace::Data, from, Bound::Unbounded, Direction::Forward) {
                let (key, row) = row?;
                let Row::Head(object) = layout::parse_row(&key)? else { continue };
                let head = layout::decode_head_row(&row)?.head;
                let behind = layout::object_end(&object);
                if self.heads.get(&object).is_none_or(|cell| cell.record.is_some()) {
                    present.insert(object);
                }
                if present.len() >= limit {
                    break 'seek;
                }
                if head.entries > JUMP_ENTRIES {
                    from = Bound::Included(behind);
                    continue 'seek;
                }
            }
            break;
        }
        let fresh = self.heads.iter().filter(|(_, cell)| cell.record.is_some()).map(|(object, _)| object);
        present.extend(fresh.filter(|object| after.is_none_or(|after| *object > after)).cloned());
        Ok(present.into_iter().take(limit).collect())
    }

    /// Rows that follow from the objects'.
    pub(crate) fn derived(&mut self) -> &mut WriteBatch {
        &mut self.derived
    }

    /// From here on changes can be taken back.
    pub(crate) fn begin(&mut self) {
        self.undo = Some(Undos { rows: Vec::new(), derived: self.derived.operations.len() });
    }

    /// Keeps what was changed since `begin`.
    pub(crate) fn keep(&mut self) {
        self.undo = None;
    }

    /// Takes back what was changed since `begin`.
    pub(crate) fn take_back(&mut self) {
        let Some(undos) = self.undo.take() else { return };
        self.derived.operations.truncate(undos.derived);
        for undo in undos.rows.into_iter().rev() {
            match undo {
                Undo::Head(object, before) => {
                    self.heads.insert(object, before);
                }
                Undo::Value(key, before) => {
                    match before {
                        Some(cell) => self.values.insert(key, cell),
                        None => self.values.remove(&key),
                    };
                }
            }
        }
    }

    /// Everything that is to be written, and the heads as they are then.
    pub(crate) fn into_batch(mut self) -> Result<(WriteBatch, RecentHeads)> {
        for (object, cell) in std::mem::take(&mut self.heads) {
            if let Some(format) = cell.changed {
                self.write_object(object, cell, format)?;
            }
        }
        for (key, cell) in std::mem::take(&mut self.values).into_iter().filter(|(_, cell)| cell.dirty) {
            assert!(key.entry.is_some(), "the value of {} was set without its head", key.object);
            self.write_value(&key, cell.record.as_ref());
        }
        Ok((self.derived, self.recent))
    }

    /// Writes a head and the own value. They share a row only while the object has no entries: each change of an entry
    /// writes the head.
    fn write_object(&mut self, object: ObjectId, cell: HeadCell, format: RowFormat) -> Result<()> {
        let own = ObjectKey { object, entry: None };
        let may_share = format == RowFormat::Combined && cell.record.is_some_and(|head| head.entries == 0);
        let has_shared = cell.stored.is_some_and(|stored| stored.holds_value);
        let had_row = !has_shared && cell.stored.is_some_and(|stored| stored.head.has_value);
        let ValueCell { record: value, dirty } = match self.values.remove(&own) {
            Some(value) => value,
            // It may move from one row to the other.
            None if may_share || has_shared => {
                ValueCell { record: read_value(self.view, &own)?, dirty: false }
            }
            None => ValueCell { record: None, dirty: false },
        };
        let shared = value.as_ref().filter(|value| may_share && value.fits_head_row());
        let holds_value = shared.is_some();
        let separate = value.as_ref().filter(|_| !holds_value);
        if (dirty || holds_value != has_shared) && (had_row || separate.is_some()) {
            self.write_value(&own, separate);
        }
        let row = cell.record.map(|head| layout::encode_head_row(&head, shared));
        self.derived.operations.push((Keyspace::Data, layout::head_key(&own.object), row));
        self.recent.set(own.object, cell.record.map(|head| StoredHead { head, holds_value }));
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
