//! Usage counters: the number of objects, keys and bytes in a partition.
//!
//! The executor updates the counters with each change, and they are written in the batch of that change. They are a function
//! of the objects alone, so all replicas agree on them.
//!
//! Their row records the revision that it describes. Earlier versions ignore the row and do not update it
//! when they write, so a row with a different revision is outdated. In that case the objects are counted
//! once, when the partition is opened.

use std::ops::Bound;

use odgm_shard_protocol::object::ObjectKey;
use odgm_storage::data::{DataView, Direction, Keyspace, WriteBatch};

use super::layout::{self, HeadRow, Row};
use crate::Result;

pub use odgm_shard_protocol::model::usage::{Exceeded, Held, KEY_OVERHEAD_BYTES, Resource, Share, Usage};

/// Returns the bytes charged for a key with a value of this size.
pub fn key_bytes(key: &ObjectKey, value_bytes: u64) -> u64 {
    let names = key.object.as_str().len() + key.entry.as_ref().map_or(0, |entry| entry.as_str().len());
    KEY_OVERHEAD_BYTES + names as u64 + value_bytes
}

/// Adds the row of the counters to the batch that ends at `revision`.
pub(crate) fn write(batch: &mut WriteBatch, revision: u64, usage: Usage) {
    batch.put(Keyspace::Meta, layout::USAGE, layout::encode_record(&(revision, usage)));
}

/// Reads the stored counters of a view at `revision`. Returns `None` if an earlier version made the last
/// change.
pub(crate) fn read(view: &dyn DataView, revision: u64) -> Result<Option<Usage>> {
    let (described, usage) = match view.get(Keyspace::Meta, layout::USAGE)? {
        Some(row) => layout::decode_record("usage", &row)?,
        None => (0, Usage::default()),
    };
    Ok((described == revision).then_some(usage))
}

/// Computes the usage by scanning all objects, in bounded memory.
pub(crate) fn count(view: &dyn DataView) -> Result<Usage> {
    let mut usage = Usage::default();
    for row in view.scan(Keyspace::Data, Bound::Unbounded, Bound::Unbounded, Direction::Forward) {
        let (key, row) = row?;
        let (key, record) = match layout::parse_row(&key)? {
            Row::Head(object) => {
                let HeadRow { head, value } = layout::decode_head_row(&row)?;
                usage.objects += 1;
                usage.keys += head.entries + u64::from(head.has_value);
                (ObjectKey { object, entry: None }, value)
            }
            Row::Key(key) => (key, Some(row)),
        };
        if let Some(record) = record {
            usage.bytes += key_bytes(&key, layout::decode_stored(&record)?.summary().bytes);
        }
    }
    Ok(usage)
}
