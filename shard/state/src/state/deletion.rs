//! The record of a deleted object whose entries are still being removed.
//!
//! One log entry removes a bounded number of entries. When an object has more, its delete removes the head and leaves a
//! [`Deletion`]. The remaining entries are invisible from then on, and later commands remove them, each with its event.
//!
//! The object may be created again meanwhile. Commit times increase, so an entry belongs to the deleted
//! object exactly when it is not newer than the deletion.

use std::ops::Bound;

use bytes::Bytes;
use odgm_shard_protocol::object::{EntryName, ObjectId};
use odgm_storage::data::{DataView, Direction, Keyspace};
use serde::{Deserialize, Serialize};

use super::layout;
use crate::{Error, Result};

const PREFIX: &[u8] = b"deletion/";

/// The remaining work of an object's delete.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Deletion {
    /// The partition's last commit time before the delete, NTP64.
    pub time: u64,
    /// All deleted entries up to this name have been removed.
    pub after: Option<EntryName>,
    /// The first revision of the deleted object, for its events.
    pub created_revision: u64,
    /// The number of changes to the deleted object so far.
    pub version: u64,
    /// Whether the delete event for the object's own value is still pending. The value itself is already
    /// removed.
    pub owes_value_event: bool,
    /// Whether the head still counts the deleted entries and commands still see them. Divergent replicas
    /// delete this way: `time` is then the time of the deletion's stamp, and newer entries survive.
    pub is_in_head: bool,
}

impl Deletion {
    /// Returns whether an entry with this commit time was deleted.
    pub(crate) fn covers(&self, time: u64) -> bool {
        time <= self.time
    }

    /// Returns whether an entry with this commit time was deleted and is no longer part of its object.
    pub(crate) fn has_detached(&self, time: u64) -> bool {
        !self.is_in_head && self.covers(time)
    }
}

/// The amount that object deletes may still remove.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RemovalBudget {
    pub entries: u64,
    /// Bytes of values.
    pub(crate) bytes: u64,
}

impl RemovalBudget {
    /// The budget for all commands of one log entry. Replicas must agree on it, so changing it requires a new
    /// format.
    pub const LOG_ENTRY: Self = RemovalBudget { entries: 10_000, bytes: 32 << 20 };
    /// The budget for one [`Upkeep::RemoveEntries`](crate::state::Upkeep::RemoveEntries). Changing it also
    /// requires a new format.
    pub const STEP: Self = RemovalBudget { entries: 2_000, bytes: 8 << 20 };

    /// The budget of a partition that may not use deletions yet.
    pub const UNLIMITED: Self = RemovalBudget { entries: u64::MAX, bytes: u64::MAX };

    pub fn is_spent(&self) -> bool {
        self.entries == 0 || self.bytes == 0
    }

    pub fn spend(&mut self, value_bytes: u64) {
        self.entries = self.entries.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(value_bytes);
    }
}

/// Returns the key of an object's deletion row in `Meta`.
pub(crate) fn key(object: &ObjectId) -> Bytes {
    [PREFIX, object.as_str().as_bytes()].concat().into()
}

/// The inverse of [`key`].
pub(super) fn object_of(key: &[u8]) -> Option<ObjectId> {
    ObjectId::parse(std::str::from_utf8(key.strip_prefix(PREFIX)?).ok()?).ok()
}

pub(crate) fn read(view: &dyn DataView, object: &ObjectId) -> Result<Option<Deletion>> {
    let row = view.get(Keyspace::Meta, &key(object))?;
    row.map(|row| layout::decode_record("deletion", &row)).transpose()
}

/// Iterates lazily, in id order, over the objects after `after` that have a [`Deletion`].
pub(crate) fn objects_after<'a>(
    view: &'a dyn DataView,
    after: Option<&ObjectId>,
) -> impl Iterator<Item = Result<ObjectId>> + use<'a> {
    let from = Bound::Excluded(after.map_or(Bytes::from_static(PREFIX), key));
    let to = layout::prefix_end(PREFIX).map_or(Bound::Unbounded, Bound::Excluded);
    view.scan(Keyspace::Meta, from, to, Direction::Forward).map(|row| {
        let (key, _) = row?;
        object_of(&key).ok_or_else(|| Error::Internal(format!("damaged row key {}", key.escape_ascii())))
    })
}
