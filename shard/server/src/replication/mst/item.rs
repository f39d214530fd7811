//! Items (the metadata that a divergent replica stores with each key) and their rows in the data layer.
//!
//! | keyspace | key | value |
//! |---|---|---|
//! | `Index` | `6d` slot | version byte 1, then bincode of [`Item`] |
//! | `Index` | `74` time (8, big-endian) slot | empty: orders the tombstones for removal |
//! | `Meta` | `mst` | version byte 1, then bincode of the agreement with the other replicas |
//!
//! A slot is the row key of a value, or of an object's head, which represents the object's deletion.

use std::collections::HashMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use odgm_shard_protocol::object::{ObjectId, ObjectKey, Value};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_64, xxh3_128};

use super::Stamp;
use crate::state::layout::{self, Row};
use crate::{Result, codec};

const ITEM: u8 = b'm';
const TOMBSTONE: u8 = b't';
/// The `Meta` key of the agreement with the other replicas.
pub(super) const AGREEMENT: &[u8] = b"mst";

/// The content of a slot. For equal stamps, the later variant wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Kind {
    /// A value with this hash.
    Put(u64),
    /// The value expired, and a replica deleted it at this time.
    Expired(u64),
    /// The key was deleted. In an object's slot, the object was deleted with all its older keys.
    Deleted,
}

/// The state of a slot. The greater item wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Item {
    pub(super) stamp: Stamp,
    pub(super) kind: Kind,
}

impl Item {
    /// Returns when the key was deleted or expired, or `None` for a value.
    pub(super) fn tombstone_time(&self) -> Option<u64> {
        match self.kind {
            Kind::Put(_) => None,
            Kind::Expired(at) => Some(at.max(self.stamp.time)),
            Kind::Deleted => Some(self.stamp.time),
        }
    }

    pub(super) fn is_value(&self) -> bool {
        matches!(self.kind, Kind::Put(_))
    }

    /// Returns the compact form that another replica uses to determine whether its item is newer.
    pub(super) fn mark(&self, slot: &[u8]) -> Mark {
        Mark { slot: xxh3_64(slot) as u32, digest: self.digest(slot) as u32, time: self.stamp.time }
    }

    /// Returns the item's contribution to fingerprints.
    pub(super) fn digest(&self, slot: &[u8]) -> u128 {
        let mut bytes = Vec::with_capacity(slot.len() + 40);
        codec::encode_into(self, &mut bytes);
        bytes.put_slice(slot);
        xxh3_128(&bytes)
    }
}

/// A compact form of an item, for comparison within a small range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Mark {
    /// The hash of the item's slot.
    pub(super) slot: u32,
    pub(super) digest: u32,
    pub(super) time: u64,
}

/// One side's marks for a range.
#[derive(Debug)]
pub(super) struct Marks(HashMap<u32, Vec<Mark>>);

impl Marks {
    pub(super) fn new(marks: &[Mark]) -> Self {
        let mut by_slot: HashMap<u32, Vec<Mark>> = HashMap::with_capacity(marks.len());
        for mark in marks {
            by_slot.entry(mark.slot).or_default().push(*mark);
        }
        Marks(by_slot)
    }

    /// Returns whether this side lacks the other side's item, because its slot is empty or holds an older
    /// item. A slot hash collision yields `true`; at worst, an entry is sent needlessly.
    pub(super) fn lacks(&self, other: &Mark) -> bool {
        match self.0.get(&other.slot).map(Vec::as_slice) {
            None => true,
            Some([own]) => own.time < other.time || (own.time == other.time && own.digest != other.digest),
            Some(several) => !several.contains(other),
        }
    }
}

/// An item with its value, as sent between replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub(super) slot: Bytes,
    pub(super) stamp: Stamp,
    pub(super) body: Body,
}

/// The content of an entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Body {
    Put { value: Value, expires_unix_ms: u64 },
    Expired(u64),
    Deleted,
}

impl Entry {
    /// Returns the row key of the value or, for an object deletion, of the object's head.
    pub fn slot(&self) -> &[u8] {
        &self.slot
    }

    /// Returns the time and origin of the write.
    pub fn stamp(&self) -> Stamp {
        self.stamp
    }

    /// Returns the value, or `None` for a deletion or expiry.
    pub fn value(&self) -> Option<&Value> {
        match &self.body {
            Body::Put { value, .. } => Some(value),
            Body::Expired(_) | Body::Deleted => None,
        }
    }

    pub(super) fn item(&self) -> Item {
        let kind = match &self.body {
            Body::Put { value, expires_unix_ms } => Kind::Put(content(value, *expires_unix_ms)),
            Body::Expired(at) => Kind::Expired(*at),
            Body::Deleted => Kind::Deleted,
        };
        Item { stamp: self.stamp, kind }
    }

    /// Returns the approximate size on the wire.
    pub(super) fn bytes(&self) -> usize {
        let value = match &self.body {
            Body::Put { value, .. } => value.size(),
            Body::Expired(_) | Body::Deleted => 0,
        };
        32 + self.slot.len() + value
    }
}

/// Returns the hash of a value and its deadline.
pub(super) fn content(value: &Value, expires_unix_ms: u64) -> u64 {
    let mut hasher = Xxh3::new();
    let attachment = value.attachment.as_deref();
    for part in [value.encoding.as_bytes(), attachment.unwrap_or_default(), &value.payload] {
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    hasher.update(&expires_unix_ms.to_le_bytes());
    hasher.update(&[u8::from(attachment.is_some())]);
    hasher.digest()
}

/// A parsed slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Slot {
    Object(ObjectId),
    Key(ObjectKey),
}

impl Slot {
    pub(super) fn parse(slot: &[u8]) -> Result<Self> {
        Ok(match layout::parse_row(slot)? {
            Row::Head(object) => Slot::Object(object),
            Row::Key(key) => Slot::Key(key),
        })
    }
}

/// Returns the `Index` key of a slot's item.
pub(super) fn item_key(slot: &[u8]) -> Bytes {
    [&[ITEM][..], slot].concat().into()
}

/// Returns the slot of an item's row.
pub(super) fn slot_of(item_key: &Bytes) -> Bytes {
    item_key.slice(1..)
}

/// Returns the exclusive upper bound of the item rows.
pub(super) fn items_end() -> Bytes {
    Bytes::from_static(&[ITEM + 1])
}

/// Returns the time-ordered `Index` key of a tombstone.
pub(super) fn tombstone_key(time: u64, slot: &[u8]) -> Bytes {
    let mut key = BytesMut::with_capacity(9 + slot.len());
    key.put_u8(TOMBSTONE);
    key.put_u64(time);
    key.put_slice(slot);
    key.freeze()
}

/// Parses a tombstone's row key into time and slot.
pub(super) fn parse_tombstone(key: &Bytes) -> Option<(u64, Bytes)> {
    let mut time = key.get(1..9)?;
    Some((time.get_u64(), key.slice(9..)))
}
