//! Merges changes from other replicas: an entry is applied if it is newer than the local one.

use bytes::Bytes;
use odgm_shard_protocol::object::{ObjectId, ObjectKey};

use super::Edit;
use crate::Result;
use crate::replication::mst::item::{Body, Entry, Item, Kind, Slot};
use crate::replication::mst::stamp::is_future;
use crate::state::layout::{self, Stored};

impl Edit<'_> {
    /// Applies another replica's entry if it is newer than the local one, and returns whether it was.
    pub(in crate::replication::mst) fn merge(&mut self, entry: Entry) -> Result<bool> {
        let (slot, item) = (entry.slot.clone(), entry.item());
        if self.item(&slot)?.is_some_and(|present| present >= item) {
            return Ok(false);
        }
        // This replica's later stamps must exceed those that it has merged. Stamps from a clock that is ahead
        // do not advance the local clock: a write to the same key is stamped above the current stamp anyway.
        let newest = item.tombstone_time().unwrap_or(item.stamp.time);
        if !is_future(newest, self.times.now) {
            self.counters.log_time = self.counters.log_time.max(newest);
        }
        self.times.newest = self.times.newest.max(item.stamp.time);
        let first = self.changes.len();
        let is_new = match Slot::parse(&slot)? {
            Slot::Object(object) => self.merge_object_deletion(&slot, &object, item)?,
            Slot::Key(key) => self.merge_key(&slot, key, item, entry.body)?,
        };
        self.record(first, 0)?;
        Ok(is_new)
    }

    fn merge_key(&mut self, slot: &Bytes, key: ObjectKey, item: Item, body: Body) -> Result<bool> {
        let deletion = self.item(&layout::head_key(&key.object))?;
        if deletion.is_some_and(|deletion| deletion.stamp >= item.stamp) {
            return Ok(false);
        }
        let present = self.item(slot)?;
        match body {
            Body::Put { value, expires_unix_ms } => {
                self.executor().set(key.clone(), value.clone(), expires_unix_ms)?;
                let stored = Stored { value, expires_unix_ms, time: item.stamp.time };
                self.overlay.set_value(&key, Some(stored));
            }
            Body::Expired(_) | Body::Deleted => match present {
                Some(present) if present.is_value() => {
                    self.executor().remove(key)?;
                }
                None if self.is_forgotten(&item) => return Ok(false),
                _ => {}
            },
        }
        self.set_item(slot, Some(item))?;
        Ok(true)
    }

    /// Merges the deletion of an object, which covers all its older keys.
    fn merge_object_deletion(&mut self, slot: &Bytes, object: &ObjectId, item: Item) -> Result<bool> {
        if item.kind != Kind::Deleted {
            return Ok(false);
        }
        if self.item(slot)?.is_none() && self.is_forgotten(&item) {
            let covered = self
                .stamps_of(object)
                .find(|stamp| stamp.as_ref().map_or(true, |stamp| *stamp <= item.stamp));
            if covered.transpose()?.is_none() {
                return Ok(false);
            }
        }
        self.set_item(slot, Some(item))?;
        self.begin_removal(object)?;
        Ok(true)
    }

    /// Returns whether every replica has, or once had, this tombstone.
    fn is_forgotten(&self, item: &Item) -> bool {
        item.tombstone_time().is_some_and(|time| time <= self.times.retired)
    }
}
