//! The keys whose stored value is no longer current, because a newer sample could not be stored.
//!
//! Such a value is marked, never deleted. An ordinary capture has a hidden mark, and a series names the outdated sample in
//! a further entry. If the mark cannot be stored, only the serving replica knows of it.

use std::collections::BTreeMap;
use std::sync::Mutex;

use odgm_shard_protocol::model::series;
use odgm_shard_protocol::object::{CollectionName, ObjectKey, Value};
use odgm_shard_protocol::protocol::parameters::millis;
use odgm_storage::unpoisoned::Unpoisoned;

use super::sample::DropReason;
use crate::Result;
use crate::cluster::capture::Capture;
use crate::state::series::{SampleReader, entries_of};
use crate::state::{Change, ChangeKind, ObjectView, Step};

/// Maximum number of keys that a replica remembers.
const MAX_KEYS: usize = 1 << 16;

/// The withdrawn keys of a collection on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Withdrawal {
    /// The collection.
    pub collection: CollectionName,
    /// The own name of one of the keys.
    pub key: String,
    /// Why its newest sample was dropped, as in the metric of dropped samples.
    pub reason: &'static str,
    /// The number of keys.
    pub keys: usize,
}

/// The keys that this replica has withdrawn, until they are written again. In a series, a key has no entry.
#[derive(Debug, Default)]
pub(super) struct Withdrawn {
    keys: Mutex<BTreeMap<ObjectKey, DropReason>>,
    /// When samples of keys without a value were dropped, NTP64. Their [earlier keys](Capture::earlier_key) may have one.
    dropped: Mutex<BTreeMap<ObjectKey, u64>>,
}

impl Withdrawn {
    pub(super) fn insert(&self, key: ObjectKey, reason: DropReason) {
        let mut keys = self.keys.lock().unpoisoned();
        if keys.len() < MAX_KEYS {
            keys.insert(key, reason);
        }
    }

    pub(super) fn note_dropped(&self, key: ObjectKey, time: u64) {
        let mut dropped = self.dropped.lock().unpoisoned();
        if dropped.len() == MAX_KEYS {
            dropped.pop_first();
        }
        dropped.insert(key, time);
    }

    pub(super) fn dropped_at(&self, key: &ObjectKey) -> Option<u64> {
        self.dropped.lock().unpoisoned().get(key).copied()
    }

    pub(super) fn remove(&self, key: &ObjectKey) {
        self.keys.lock().unpoisoned().remove(key);
    }

    pub(super) fn contains(&self, key: &ObjectKey) -> bool {
        self.keys.lock().unpoisoned().contains_key(key)
    }

    pub(super) fn retain(&self, is_kept: impl Fn(&ObjectKey) -> bool) {
        self.keys.lock().unpoisoned().retain(|key, _| is_kept(key));
    }

    /// Forgets the keys that have a new value.
    pub(super) fn apply(&self, changes: &[Change], held_key: impl Fn(&ObjectKey) -> ObjectKey) {
        let mut keys = self.keys.lock().unpoisoned();
        for change in changes {
            if !keys.is_empty() && change.kind != ChangeKind::Delete {
                let key = held_key(&change.key);
                if key == change.key || change.key != series::withdrawal_key(&key.object) {
                    keys.remove(&key);
                }
            }
        }
    }

    /// Returns the keys whose samples may be accepted later, without a change of the limits.
    pub(super) fn retryable(&self) -> Vec<ObjectKey> {
        let keys = self.keys.lock().unpoisoned();
        keys.iter()
            .filter(|(_, reason)| **reason != DropReason::InvalidValue)
            .map(|(key, _)| key.clone())
            .collect()
    }

    /// Returns the first key with its reason, and the number of keys.
    pub(super) fn first(&self) -> Option<(ObjectKey, DropReason, usize)> {
        let keys = self.keys.lock().unpoisoned();
        keys.first_key_value().map(|(key, reason)| (key.clone(), *reason, keys.len()))
    }
}

/// Returns whether the newest sample of a series is marked as outdated. `now` is NTP64.
pub(super) fn is_marked(view: &ObjectView, key: &ObjectKey, now: u64) -> Result<bool> {
    let Some(marker) = view.get(&series::withdrawal_key(&key.object))? else { return Ok(false) };
    Ok(newest_time(view, key, now)?.is_some_and(|time| marker.value.payload == series::name(time).as_str()))
}

/// Returns the time of the newest sample of a series. `now` is NTP64.
fn newest_time(view: &ObjectView, key: &ObjectKey, now: u64) -> Result<Option<u64>> {
    let selection = entries_of(&key.object).without_payloads();
    let reader = SampleReader::new(view, &selection);
    Ok(reader.read(reader.newest(1, now)?)?.next().transpose()?.map(|sample| sample.time))
}

/// How a value is marked as outdated.
pub(super) enum Marker {
    /// By its commit time.
    Hidden(u64),
    Entry(Step),
}

/// Returns the mark that withdraws the current value of a key, or `None` if it has none. In a series, that value must
/// precede the time of the `dropped` sample. Blocks on disk I/O.
pub(super) fn withdrawal(
    view: &ObjectView,
    capture: &Capture,
    key: &ObjectKey,
    dropped: Option<u64>,
    now: u64,
) -> Result<Option<Marker>> {
    let Some(retention) = capture.series else {
        return Ok(view.describe(key)?.map(|record| Marker::Hidden(record.time)));
    };
    let outdated = newest_time(view, key, now)?.filter(|time| dropped.is_none_or(|dropped| *time < dropped));
    let Some(time) = outdated else { return Ok(None) };
    let value = Value { payload: series::name(time).as_str().to_owned().into(), ..Value::default() };
    let put = Step::Put { key: series::withdrawal_key(&key.object), value, ttl_ms: Some(millis(retention)) };
    Ok((!is_marked(view, key, now)?).then_some(Marker::Entry(put)))
}
