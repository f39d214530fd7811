//! Finds the objects whose entries the target may have lost although every change was applied.
//!
//! Removing an object's own value also removes its entries. That happens in the target but not in the source if
//!
//! - the value expires in the target before the change that extends its deadline arrives, or
//! - the source is `mst` or `eventual`, where the delete of an object spares entries that are newer.
//!
//! Such objects are compared again after the changes are written, and before the position advances.

use std::collections::{BTreeMap, HashMap};

use odgm_shard_client::{Event, Found};
use odgm_shard_protocol::model::series::time_of;
use odgm_shard_protocol::object::{ObjectId, ObjectKey};

use super::compare::DEADLINE_TOLERANCE_MS;
use crate::end::End;
use crate::status::Position;

/// Number of deadlines that all partitions remember together. Any other deadline is assumed to have passed.
const DEADLINES: usize = 1 << 18;

/// The repairs of one partition of the source.
#[derive(Debug)]
pub(super) struct Repairs {
    is_divergent: bool,
    capacity: usize,
    /// The deadline of the own value that each object was last given; `u64::MAX` for none.
    deadlines: HashMap<ObjectId, u64>,
    /// The objects whose own value was replaced, with the time at which the target may have removed it.
    replaced: BTreeMap<ObjectId, u64>,
}

impl Repairs {
    pub(super) fn new(source: &End) -> Self {
        Repairs {
            is_divergent: matches!(source.identity.meta.replication.as_str(), "mst" | "eventual"),
            capacity: DEADLINES / source.partitions() as usize,
            deadlines: HashMap::new(),
            replaced: BTreeMap::new(),
        }
    }

    /// Notes a change that is about to be written.
    pub(super) fn note_change(&mut self, event: &Event, position: &mut Position) {
        let Event { key, deleted, found, .. } = event;
        if key.entry.is_none() && position.has_entries {
            let previous = self.deadlines.remove(&key.object);
            let removed_at = match deleted {
                true => self.is_divergent.then_some(0),
                // The first change of an object replaces nothing.
                false => (position.has_deadlines && found.version != 1).then(|| previous.unwrap_or(0)),
            };
            if let Some(removed_at) = removed_at {
                let earliest = self.replaced.entry(key.object.clone()).or_insert(removed_at);
                *earliest = removed_at.min(*earliest);
            }
        }
        if !deleted {
            self.note_value(key, found, position);
        }
    }

    /// Notes a value that the target has or is about to get.
    pub(super) fn note_value(&mut self, key: &ObjectKey, found: &Found, position: &mut Position) {
        position.has_deadlines |= found.expires_unix_ms > 0 && time_of(key).is_none();
        if key.entry.is_some() {
            position.has_entries = true;
            return;
        }
        if position.has_entries && position.has_deadlines && self.deadlines.len() < self.capacity {
            let deadline = if found.expires_unix_ms == 0 { u64::MAX } else { found.expires_unix_ms };
            self.deadlines.insert(key.object.clone(), deadline);
        }
    }

    /// Returns the objects to compare, given the time by which the noted changes were acknowledged.
    pub(super) fn take(&mut self, written_unix_ms: u64) -> Vec<ObjectId> {
        let replaced = std::mem::take(&mut self.replaced).into_iter();
        let late = replaced.filter(|(_, removed_at)| *removed_at <= written_unix_ms + DEADLINE_TOLERANCE_MS);
        late.map(|(object, _)| object).collect()
    }
}
