//! Usage counters: the number of objects, keys and bytes in a partition.
//!
//! The executor updates the counters with each change, and they are written in the batch of that change. They are a function
//! of the objects alone, so all replicas agree on them.
//!
//! Their row records the revision that it describes. Earlier versions ignore the row and do not update it
//! when they write, so a row with a different revision is outdated. In that case the objects are counted
//! once, when the partition is opened.

use std::ops::Bound;

use odgm_storage::data::{DataView, Direction, Keyspace, WriteBatch};
use serde::{Deserialize, Serialize};

use super::layout::{self, HeadRow, Row};
use crate::Result;
use crate::object::ObjectKey;

/// Bytes charged per key in addition to its names and value; roughly the overhead of its record.
pub const KEY_OVERHEAD_BYTES: u64 = 16;

/// The usage of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Usage {
    /// Number of objects.
    pub objects: u64,
    /// Number of keys that have a value: the objects' own values and their entries.
    pub keys: u64,
    /// Total over all keys of the object id, entry name, payload, encoding, attachment and
    /// [`KEY_OVERHEAD_BYTES`]. The entries of a deleted object count until they are removed.
    pub bytes: u64,
}

/// The part of [`Usage`] that quotas limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Held {
    /// Number of objects.
    pub objects: u64,
    /// Bytes of keys and values.
    pub bytes: u64,
}

/// One partition's share of the quotas of its collection; `None` is unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Share {
    /// Maximum number of objects.
    pub objects: Option<u64>,
    /// Maximum number of bytes, counted as in [`Usage::bytes`].
    pub bytes: Option<u64>,
}

/// A resource that a quota limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resource {
    /// `limits.objects`.
    Objects,
    /// `limits.bytes`.
    Bytes,
}

/// A share that a command would exceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exceeded {
    /// The limited resource.
    pub resource: Resource,
    /// The partition's share of the quota.
    pub share: u64,
    /// The partition's usage before the command.
    pub used: u64,
}

impl Share {
    /// Returns the share that a change in usage exceeds, if any. A partition that is over its share may still
    /// shrink or stay the same size.
    pub(crate) fn exceeded(&self, before: Usage, after: Usage) -> Option<Exceeded> {
        let check = |resource, share: Option<u64>, used: u64, wanted: u64| {
            share.filter(|share| wanted > used.max(*share)).map(|share| Exceeded { resource, share, used })
        };
        check(Resource::Objects, self.objects, before.objects, after.objects)
            .or_else(|| check(Resource::Bytes, self.bytes, before.bytes, after.bytes))
    }
}

/// Returns the bytes charged for a key with a value of this size.
pub(crate) fn key_bytes(key: &ObjectKey, value_bytes: u64) -> u64 {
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
