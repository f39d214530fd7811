//! One batch of changes to a replica: local client writes, or entries merged from other replicas.
//!
//! Values, heads, counters and cached replies are written as by the state machine of every kind; this module
//! adds the items.

mod merge;
mod own;
mod removal;

use std::collections::BTreeMap;

use bytes::Bytes;
use odgm_storage::data::{DataView, Keyspace, WriteBatch};

pub(super) use self::removal::is_being_removed;
use odgm_shard_protocol::object::{ObjectId, ObjectKey};

use super::item::{self, Body, Entry, Item, Kind, Slot};
use super::tree::Delta;
use crate::Result;
use crate::runtime::unix_ms;
use crate::state::Change;
use crate::state::counters::Counters;
use crate::state::executor::Executor;
use crate::state::history::History;
use crate::state::index::StoredSettings;
use crate::state::layout::{self, Row, Stored, read_value};
use crate::state::overlay::Overlay;
use crate::state::requests::Requests;
use crate::state::table::Derived;

/// An item before and after the batch.
#[derive(Debug, Clone, Copy)]
struct Cell {
    before: Option<Item>,
    after: Option<Item>,
}

/// The timestamps used by a batch, NTP64.
#[derive(Debug, Clone, Copy)]
pub(super) struct EditTimes {
    /// This replica's wall-clock time.
    pub(super) now: u64,
    /// The greatest stamp on this replica.
    pub(super) newest: u64,
    /// Local writes stamped up to this time may have deadlines that are too early.
    pub(super) unmoved: u64,
    /// The highest known floor.
    pub(super) retired: u64,
}

/// Uncommitted changes over a view.
pub(super) struct Edit<'a> {
    view: &'a dyn DataView,
    overlay: Overlay<'a>,
    pub(super) counters: Counters,
    settings: StoredSettings,
    requests: Requests,
    history: History,
    pub(super) changes: Vec<Change>,
    items: BTreeMap<Bytes, Cell>,
    times: EditTimes,
}

impl<'a> Edit<'a> {
    pub(super) fn new(
        view: &'a dyn DataView,
        counters: Counters,
        settings: StoredSettings,
        derived: Derived,
        times: EditTimes,
    ) -> Self {
        let Derived { requests, history, recent } = derived;
        let mut overlay = Overlay::new(view, recent).with_counters(&counters);
        overlay.leaves_entries = true;
        overlay.limit_removals(&counters);
        let (changes, items) = (Vec::new(), BTreeMap::new());
        Edit { view, overlay, counters, settings, requests, history, changes, items, times }
    }

    fn executor(&mut self) -> Executor<'_, 'a> {
        Executor {
            overlay: &mut self.overlay,
            counters: &mut self.counters,
            settings: &mut self.settings,
            changes: &mut self.changes,
            now_ms: unix_ms(self.times.now),
        }
    }

    /// Appends the changes from index `first` onward to the history.
    fn record(&mut self, first: usize, sweep: u64) -> Result<()> {
        self.forget_numbers(first)?;
        let retain = self.settings.history.as_ref();
        self.history.update(&mut self.overlay, &mut self.counters, &self.changes[first..], retain, sweep)
    }

    fn item(&self, slot: &Bytes) -> Result<Option<Item>> {
        if let Some(cell) = self.items.get(slot) {
            return Ok(cell.after);
        }
        read_item(self.view, slot)
    }

    fn set_item(&mut self, slot: &Bytes, after: Option<Item>) -> Result<()> {
        let before = match self.items.get(slot) {
            Some(cell) => cell.before,
            None => read_item(self.view, slot)?,
        };
        self.items.insert(slot.clone(), Cell { before, after });
        Ok(())
    }

    /// Returns a local clock time greater than all earlier ones.
    fn fresh(&mut self) -> u64 {
        let counters = &mut self.counters;
        counters.commit_time = counters.log_time.max(counters.commit_time.saturating_add(1));
        counters.commit_time
    }

    /// Returns a stamp for a write to a slot: the local clock time, or one above the current stamp. The
    /// current stamp may come from a clock that is ahead, and a later write must still win.
    fn stamp_above(&mut self, slot: &Bytes, object: &ObjectId, time: u64) -> Result<u64> {
        if time > self.times.newest {
            self.times.newest = time;
            return Ok(time);
        }
        let deletion = layout::head_key(object);
        let mut newest = self.item(&deletion)?.map(|item| item.stamp.time);
        if *slot == deletion {
            for stamp in self.stamps_of(object) {
                newest = newest.max(Some(stamp?.time));
            }
        } else {
            newest = newest.max(self.item(slot)?.map(|item| item.stamp.time));
        }
        let stamp = newest.map_or(time, |newest| time.max(newest.saturating_add(1)));
        self.times.newest = self.times.newest.max(stamp);
        Ok(stamp)
    }

    /// Clears the objects' first revision and version, which would differ between replicas.
    fn forget_numbers(&mut self, first: usize) -> Result<()> {
        for at in first..self.changes.len() {
            let change = &mut self.changes[at];
            (change.created_revision, change.version) = (0, 0);
            let object = change.key.object.clone();
            if let Some(head) = self.overlay.head(&object)?
                && head.version != 0
            {
                let mut head = head;
                (head.created_revision, head.version) = (0, 0);
                self.overlay.set_head(&object, Some(head), self.counters.format)?;
            }
        }
        Ok(())
    }

    /// Returns the batch to write and the changes to the items.
    pub(super) fn finish(mut self) -> Result<EditResult> {
        let (mut batch, recent) = self.overlay.into_batch()?;
        self.history.end_row(&mut batch);
        self.requests.end_row(&mut batch);
        self.requests.end_call();
        let (mut deltas, mut tombstones) = (Vec::new(), Tombstones::default());
        for (slot, Cell { before, after }) in self.items {
            if before == after {
                continue;
            }
            let row = after.map(|item| layout::encode_record(&item));
            batch.operations.push((Keyspace::Index, item::item_key(&slot), row));
            let (old, new) =
                (before.and_then(|i| i.tombstone_time()), after.and_then(|i| i.tombstone_time()));
            if old != new {
                if let Some(old) = old {
                    batch.delete(Keyspace::Index, item::tombstone_key(old, &slot));
                    tombstones.removed += 1;
                }
                if let Some(new) = new {
                    batch.put(Keyspace::Index, item::tombstone_key(new, &slot), Bytes::new());
                    tombstones.added += 1;
                }
            }
            let retired = self.times.retired;
            let digest = |item: Option<Item>| {
                item.filter(|item| item.tombstone_time().is_none_or(|time| time > retired))
                    .map(|item| item.digest(&slot))
            };
            let (before, after) = (digest(before), digest(after));
            if before != after {
                deltas.push((slot, before, after));
            }
        }
        let derived = Derived { requests: self.requests, history: self.history, recent };
        let newest = self.times.newest;
        Ok(EditResult { batch, deltas, tombstones, newest, settings: self.settings, derived })
    }
}

/// The result of an edit, still to be committed.
pub(super) struct EditResult {
    pub(super) batch: WriteBatch,
    pub(super) deltas: Vec<Delta>,
    pub(super) tombstones: Tombstones,
    pub(super) newest: u64,
    pub(super) settings: StoredSettings,
    pub(super) derived: Derived,
}

/// The change in the number of tombstones.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Tombstones {
    pub(super) added: u64,
    pub(super) removed: u64,
}

pub(super) fn read_item(view: &dyn DataView, slot: &[u8]) -> Result<Option<Item>> {
    let row = view.get(Keyspace::Index, &item::item_key(slot))?;
    row.map(|row| layout::decode_record("item", &row)).transpose()
}

/// Returns whether the view has this entry, a newer one, or a newer deletion of its object.
pub(super) fn is_superseded(view: &dyn DataView, entry: &Entry) -> Result<bool> {
    let (Slot::Key(ObjectKey { object, .. }) | Slot::Object(object)) = Slot::parse(&entry.slot)?;
    let deletion = read_item(view, &layout::head_key(&object))?;
    Ok(read_item(view, &entry.slot)? >= Some(entry.item())
        || deletion.is_some_and(|it| it.stamp >= entry.stamp))
}

/// Returns the entry for an item, reading its value from the view.
pub(super) fn read_entry(view: &dyn DataView, slot: Bytes, item: Item) -> Result<Entry> {
    let body = match item.kind {
        Kind::Deleted => Body::Deleted,
        Kind::Expired(at) => Body::Expired(at),
        Kind::Put(_) => {
            let stored = match layout::parse_row(&slot)? {
                Row::Key(key) => read_value(view, &key)?,
                Row::Head(_) => None,
            };
            let Stored { value, expires_unix_ms, .. } =
                stored.ok_or_else(|| crate::Error::Internal("an item has no value".to_owned()))?;
            Body::Put { value, expires_unix_ms }
        }
    };
    Ok(Entry { slot, stamp: item.stamp, body })
}
