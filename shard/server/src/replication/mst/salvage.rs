//! Makes the items of a salvaged replica match its values.

use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use odgm_shard_protocol::object::{ObjectKey, ReplicaId};
use odgm_storage::data::{ApplicationDataStorage, Direction, Keyspace};
use odgm_storage::salvage::BulkWriter;

use super::Stamp;
use super::edit::read_item;
use super::item::{self, Item, Kind, Slot};
use crate::Result;
use crate::state::layout::{self, Row};

/// Removes the items of lost values, gives each value an item, and orders the tombstones again. Durable on return.
pub(crate) fn rebuild_items(data: &dyn ApplicationDataStorage, me: ReplicaId) -> Result<()> {
    let (view, mut writer) = (data.view(), BulkWriter::new(data));
    let (from, to) = (Included(item::item_key(&[])), Excluded(item::items_end()));
    for row in view.scan(Keyspace::Index, from, to, Direction::Forward) {
        let (key, row) = row?;
        let (slot, found): (_, Item) = (item::slot_of(&key), layout::decode_record("item", &row)?);
        let has_value = match Slot::parse(&slot)? {
            Slot::Key(key) => layout::read_value(&*view, &key)?.is_some(),
            Slot::Object(_) => false,
        };
        match found.tombstone_time() {
            _ if has_value => {}
            Some(time) if view.exists(Keyspace::Index, &item::tombstone_key(time, &slot))? => {}
            Some(time) => writer
                .add(|batch| batch.put(Keyspace::Index, item::tombstone_key(time, &slot), Bytes::new()))?,
            None => writer.add(|batch| batch.delete(Keyspace::Index, key))?,
        }
    }
    for row in view.scan(Keyspace::Data, Unbounded, Unbounded, Direction::Forward) {
        let (key, row) = row?;
        let (key, record) = match layout::parse_row(&key)? {
            Row::Head(object) => (ObjectKey { object, entry: None }, layout::decode_head_row(&row)?.value),
            Row::Key(key) => (key, Some(row)),
        };
        let Some(stored) = record.as_ref().map(layout::decode_stored).transpose()? else { continue };
        let (slot, kind) =
            (layout::value_key(&key), Kind::Put(item::content(&stored.value, stored.expires_unix_ms)));
        if read_item(&*view, &slot)?.is_none_or(|found| (found.kind, found.stamp.time) != (kind, stored.time))
        {
            let row = layout::encode_record(&Item { stamp: Stamp { time: stored.time, replica: me }, kind });
            writer.add(|batch| batch.put(Keyspace::Index, item::item_key(&slot), row))?;
        }
    }
    writer.finish()?;
    remove_stale_tombstones(data)
}

fn remove_stale_tombstones(data: &dyn ApplicationDataStorage) -> Result<()> {
    let (view, mut writer) = (data.view(), BulkWriter::new(data));
    let [from, to] = [0, u64::MAX].map(|time| Included(item::tombstone_key(time, &[])));
    for row in view.scan(Keyspace::Index, from, to, Direction::Forward) {
        let (key, _) = row?;
        if let Some((time, slot)) = item::parse_tombstone(&key)
            && read_item(&*view, &slot)?.and_then(|found| found.tombstone_time()) != Some(time)
        {
            writer.add(|batch| batch.delete(Keyspace::Index, key))?;
        }
    }
    Ok(writer.finish()?)
}
