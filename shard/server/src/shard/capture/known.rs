//! Decides whether a sample from a publisher's cache was stored before. If so, storing it again would undo whatever
//! replaced it. The history decides where it reaches back far enough, because robots' clocks are often wrong.

use std::collections::HashSet;

use odgm_shard_protocol::model::series;
use odgm_shard_protocol::object::{ObjectKey, Value};
use odgm_storage::data::Direction;

use super::publishers::Published;
use super::rmw::Attachment;
use super::sample::{SEARCHED_CHANGES, fingerprint};
use crate::Result;
use crate::cluster::capture::Capture;
use crate::runtime::ntp64;
use crate::shard::retention::is_unset;
use crate::state::series::{SampleReader, entries_of};
use crate::state::{ChangeKind, ObjectView};

/// Number of stored samples of a series, beyond the number of cached ones, that are compared by value.
const COMPARED_SAMPLES: usize = 16;

/// What is known about a key of an ordinary capture. Times are NTP64.
#[derive(Debug, Default)]
struct Past {
    value: Option<Value>,
    /// The commit time of the last change, if it is known.
    changed: Option<u64>,
    /// The fingerprints of the changes in the history.
    history: HashSet<u64>,
    /// The time up to which the history is incomplete.
    unknown_until: u64,
    /// The time up to which a stored sample would have expired by now.
    expired_until: u64,
}

impl Past {
    fn lacks(&self, sample: &Published) -> bool {
        if sample.value == self.value {
            return false;
        }
        let [own, stored] = [&sample.value, &self.value].map(|it| it.as_ref().and_then(Attachment::of));
        let time = sample.time.filter(|time| !is_unset(*time));
        if self.history.contains(&fingerprint(sample.value.as_ref())) {
            // Only a ROS message cannot repeat an earlier value.
            return own.is_none() && time > self.changed;
        }
        match (own, stored, time) {
            (Some(own), Some(stored), _) if own.gid == stored.gid => own.sequence > stored.sequence,
            (.., None) => true,
            // A command wrote the value, which a robot that was offline must not replace by an older message.
            (Some(_), None, _) if self.value.is_some() => time > self.changed,
            (.., Some(time)) if time > self.unknown_until => true,
            (Some(own), Some(stored), _) => own.unix_ns > stored.unix_ns,
            (.., Some(time)) => time > self.changed.unwrap_or(self.expired_until),
        }
    }
}

/// Returns which of a key's cached samples, oldest first, are new. Blocks on disk I/O. `now` is NTP64.
pub(super) fn new_samples(
    view: &ObjectView,
    capture: &Capture,
    key: &ObjectKey,
    samples: &[Published],
    now: u64,
) -> Result<Vec<bool>> {
    if capture.series.is_some() {
        return new_in_series(view, key, samples);
    }
    let (value, changed) = view.get(key)?.map(|record| (record.value, record.time)).unzip();
    // Of several publishers, those that precede the stored sample are outdated.
    let current = samples.iter().rposition(|sample| sample.value == value);
    let is_outdated = |at, sample: &Published| {
        Some(at) == current || (Some(at) < current && sample.time.is_some_and(|time| !is_unset(time)))
    };
    let mut is_new: Vec<_> = samples.iter().enumerate().map(|(at, it)| !is_outdated(at, it)).collect();
    if !is_new.contains(&true) {
        return Ok(is_new);
    }
    let expired_until = capture.ttl.map_or(0, |ttl| now.saturating_sub(ntp64(ttl)));
    let mut past = Past { value, changed, expired_until, ..Past::default() };
    past.unknown_until = if view.revision() == 0 { 0 } else { u64::MAX };
    for change in view.changes(1, view.revision(), Direction::Backward).take(SEARCHED_CHANGES) {
        let change = change?;
        past.unknown_until = if change.revision == 1 { 0 } else { change.time };
        if change.key == *key {
            let value = if let ChangeKind::Put(value) = &change.kind { Some(value) } else { None };
            past.history.insert(fingerprint(value));
            past.changed = past.changed.max(Some(change.time));
        }
    }
    is_new.iter_mut().zip(samples).for_each(|(is_new, sample)| *is_new &= past.lacks(sample));
    Ok(is_new)
}

fn new_in_series(view: &ObjectView, key: &ObjectKey, samples: &[Published]) -> Result<Vec<bool>> {
    let mut is_new = Vec::new();
    for (at, sample) in samples.iter().enumerate() {
        is_new.push(match sample.time.map(series::name) {
            None => at + 1 == samples.len(),
            entry => view.get(&ObjectKey { object: key.object.clone(), entry })?.is_none(),
        });
    }
    if !is_new.contains(&true) {
        return Ok(is_new);
    }
    // A router replaces a timestamp that is missing or ahead of its clock, but not in the replies of a cache.
    let selection = entries_of(&key.object);
    let newest = SampleReader::new(view, &selection).scan(0..u64::MAX, Direction::Backward)?;
    let stored =
        newest.take(samples.len() + COMPARED_SAMPLES).map(|it| Ok(fingerprint(Some(&it?.record.value))));
    let stored = stored.collect::<Result<Vec<_>>>()?;
    let mut deleted = HashSet::new();
    for change in view.changes(1, view.revision(), Direction::Backward).take(SEARCHED_CHANGES) {
        deleted.extend(
            Some(change?.key).filter(|it| it.object == key.object).as_ref().and_then(series::time_of),
        );
    }
    for (is_new, Published { value, time, .. }) in is_new.iter_mut().zip(samples) {
        let is_unique = value.as_ref().and_then(Attachment::of).is_some();
        let compared = if is_unique { stored.len() } else { usize::from(time.is_none()) };
        let own = fingerprint(value.as_ref());
        *is_new &= !stored.iter().take(compared).any(|it| *it == own)
            && time.is_none_or(|it| !deleted.contains(&it));
    }
    Ok(is_new)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn day(number: u64) -> u64 {
        (number * 86_400) << 32
    }

    fn message(publisher: u8, sequence: i64, unix_ns: i64) -> Option<Value> {
        let attachment = Some(Attachment { sequence, unix_ns, gid: [publisher; 16] }.encode());
        Some(Value { attachment, ..Value::default() })
    }

    fn text(payload: &'static str) -> Option<Value> {
        Some(Value { payload: payload.into(), ..Value::default() })
    }

    #[test]
    fn a_cached_sample_is_new_unless_it_was_stored_or_replaced() {
        // The key last changed on day 1000.
        let (whole, none) = (0, u64::MAX);
        let cases = [
            ("stored", message(1, 1, 0), 2000, message(1, 1, 0), None, whole, false),
            (
                "replaced, clock ahead",
                message(1, 1, 9),
                2000,
                message(2, 1, 0),
                message(1, 1, 9),
                whole,
                false,
            ),
            ("deleted, clock not set", message(1, 1, 0), 0, None, message(1, 1, 0), whole, false),
            ("unseen, clock behind", message(1, 1, 0), 900, message(2, 1, 9), None, whole, true),
            ("unseen, clock not set", message(1, 1, 0), 0, message(2, 1, 9), None, none, true),
            ("next of its publisher", message(1, 2, 0), 900, message(1, 1, 9), None, none, true),
            ("older, no history", message(1, 1, 0), 900, message(2, 1, 9), None, none, false),
            ("newer, no history", message(1, 1, 9), 900, message(2, 1, 0), None, none, true),
            ("before a command", message(1, 1, 0), 900, text("map"), None, whole, false),
            ("after a command", message(1, 1, 0), 1001, text("map"), None, none, true),
            ("repeated", text("on"), 1001, text("off"), text("on"), whole, true),
            ("not repeated", text("on"), 999, text("off"), text("on"), whole, false),
            ("replaced, no history", text("on"), 999, text("off"), None, none, false),
        ];
        for (case, cached, published, value, earlier, unknown_until, is_new) in cases {
            let history = earlier.iter().map(|value| fingerprint(Some(value))).collect();
            let past = Past { value, changed: Some(day(1000)), history, unknown_until, expired_until: 0 };
            let sample =
                Published { publisher: None, number: None, value: cached, time: Some(day(published)) };
            assert_eq!(past.lacks(&sample), is_new, "{case}");
        }
    }
}
