//! Decides whether a sample from a publisher's cache was stored before. If so, storing it again would undo whatever
//! replaced it. The history decides where it reaches back far enough, because robots' clocks are often wrong.

use std::collections::HashSet;
use std::time::Duration;

use odgm_shard_protocol::model::{TopicMark, series};
use odgm_shard_protocol::object::{ObjectKey, Value};
use odgm_storage::data::Direction;

use super::delete_marks;
use super::publishers::Published;
use super::rmw::Attachment;
use super::sample::{SEARCHED_CHANGES, fingerprint};
use crate::Result;
use crate::cluster::capture::Capture;
use crate::runtime::ntp64;
use crate::shard::retention::is_unset;
use crate::state::series::{SampleReader, entries_of};
use crate::state::topic_marks::is_topic;
use crate::state::{ChangeKind, ObjectView};

/// Number of stored samples of a series, beyond the number of cached ones, that are compared by value.
const COMPARED_SAMPLES: usize = 16;

/// The error of an age that a cache measures, which includes the travel time of the query.
const AGE_ERROR: Duration = Duration::from_secs(1);

/// Whether a cached sample is to be stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    New,
    Old,
    /// Its timestamp precedes this commit time, NTP64, but the clock of its publisher may be behind.
    NewIfAfter(u64),
    /// The history cannot tell. It is stored and reported, unless it was published after this commit time.
    Unordered {
        unless_after: Option<u64>,
    },
}

impl Verdict {
    /// Returns the commit time after which the sample is new, by the clock of its publisher.
    pub(super) fn time(self) -> Option<u64> {
        match self {
            Verdict::New | Verdict::Old => None,
            Verdict::NewIfAfter(time) => Some(time),
            Verdict::Unordered { unless_after } => unless_after,
        }
    }

    /// Also requires that the sample follows the delete of its topic, if there was one.
    fn after(self, deleted: Option<u64>) -> Self {
        match (self, deleted) {
            (Verdict::New, Some(deleted)) => Verdict::NewIfAfter(deleted),
            (Verdict::NewIfAfter(changed), Some(deleted)) => Verdict::NewIfAfter(changed.max(deleted)),
            _ => self,
        }
    }
}

impl From<bool> for Verdict {
    fn from(is_new: bool) -> Self {
        if is_new { Verdict::New } else { Verdict::Old }
    }
}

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
    /// Whether a key without a value was deleted: `None` if the partition may lack that mark.
    was_deleted: Option<bool>,
}

impl Past {
    fn judge(&self, sample: &Published) -> Verdict {
        if sample.value == self.value {
            return Verdict::Old;
        }
        let [own, stored] = [&sample.value, &self.value].map(|it| it.as_ref().and_then(Attachment::of));
        let time = sample.time.filter(|time| !is_unset(*time));
        let since = self.changed.unwrap_or(self.expired_until);
        let by_time = if time > Some(since) { Verdict::New } else { Verdict::NewIfAfter(since) };
        if self.history.contains(&fingerprint(sample.value.as_ref())) {
            // Only a ROS message cannot repeat an earlier value.
            return if own.is_none() && sample.time.is_some() { by_time } else { Verdict::Old };
        }
        match (own, stored, time) {
            (Some(own), Some(stored), _) if own.gid == stored.gid => (own.sequence > stored.sequence).into(),
            (.., None) => self.unseen(sample),
            (Some(own), Some(stored), _) if own.unix_ns > stored.unix_ns => self.unseen(sample),
            // A robot that was offline must not replace the value of another writer by an older message.
            (Some(_), ..) if self.value.is_some() && by_time != Verdict::New => by_time,
            (.., Some(time)) if time > self.unknown_until.min(since) => self.unseen(sample),
            _ => by_time,
        }
    }

    /// Judges a sample that is not in the history, and is new unless its timestamp misleads.
    fn unseen(&self, sample: &Published) -> Verdict {
        if self.unknown_until == 0 {
            return Verdict::New;
        }
        let Some(changed) = self.changed else {
            return match (self.was_deleted, sample.time) {
                (Some(false), _) | (Some(true), Some(_)) => Verdict::New,
                (_, time) => Verdict::Unordered {
                    unless_after: time.and(Some(self.unknown_until)).filter(|it| *it < u64::MAX),
                },
            };
        };
        // A sample is new if it follows the last change, or if the history would have it.
        let known = changed.saturating_sub(ntp64(AGE_ERROR)).min(self.unknown_until);
        match sample.time {
            Some(time) if !is_unset(time) => Verdict::NewIfAfter(known),
            time => Verdict::Unordered { unless_after: time.and(Some(known)) },
        }
    }
}

/// Judges the cached samples of a key, which are ordered oldest first. Blocks on disk I/O. `now` is NTP64.
pub(super) fn judge(
    view: &ObjectView,
    capture: &Capture,
    key: &ObjectKey,
    samples: &[Published],
    now: u64,
) -> Result<Vec<Verdict>> {
    let deleted = view.topic_mark(TopicMark::Deleted, key)?;
    if capture.series.is_some() {
        // A clock that is behind hides only the older ones of the later samples.
        let verdict = |(at, is_new): (usize, bool)| {
            Verdict::from(is_new && (samples[at].time >= deleted || at + 1 == samples.len())).after(deleted)
        };
        return Ok(new_in_series(view, key, samples)?.into_iter().enumerate().map(verdict).collect());
    }
    let (value, changed) = view.get(key)?.map(|record| (record.value, record.time)).unzip();
    if samples.iter().all(|sample| sample.value == value) {
        return Ok(vec![Verdict::Old; samples.len()]);
    }
    let current = samples.iter().rposition(|sample| sample.value == value).zip(changed);
    let expired_until = capture.ttl.map_or(0, |ttl| now.saturating_sub(ntp64(ttl)));
    let is_known = deleted.is_some() || value.is_some() || is_topic(key) || !delete_marks::is_full(view)?;
    let was_deleted = is_known.then_some(deleted.is_some());
    let mut past = Past { value, changed, expired_until, was_deleted, ..Past::default() };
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
    let verdict = |(at, sample)| match (past.judge(sample), current) {
        // By its timestamp, it precedes the stored sample of another publisher.
        (verdict, Some((stored, changed))) if at < stored && verdict != Verdict::Old => {
            Verdict::NewIfAfter(changed)
        }
        (verdict, _) => verdict,
    };
    Ok(samples.iter().enumerate().map(verdict).map(|verdict| verdict.after(deleted)).collect())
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
    use super::Verdict::{New, NewIfAfter, Old, Unordered};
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
        let by_age = NewIfAfter(day(1000));
        let just_before = day(1000) - ntp64(AGE_ERROR);
        let cases = [
            ("stored", message(1, 1, 0), 2000, message(1, 1, 0), None, whole, Old),
            ("replaced, clock ahead", message(1, 1, 9), 2000, message(2, 1, 0), message(1, 1, 9), whole, Old),
            ("deleted, clock not set", message(1, 1, 0), 0, None, message(1, 1, 0), whole, Old),
            ("unseen, clock behind", message(1, 1, 0), 900, message(2, 1, 9), None, whole, by_age),
            (
                "unseen, clock not set",
                message(1, 1, 0),
                0,
                message(2, 1, 9),
                None,
                none,
                Unordered { unless_after: Some(just_before) },
            ),
            ("next of its publisher", message(1, 2, 0), 900, message(1, 1, 9), None, none, New),
            ("older, no history", message(1, 1, 0), 900, message(2, 1, 9), None, none, by_age),
            (
                "newer, no history",
                message(1, 1, 9),
                900,
                message(2, 1, 0),
                None,
                none,
                NewIfAfter(just_before),
            ),
            ("before a command", message(1, 1, 0), 900, text("map"), None, whole, by_age),
            ("after a command", message(1, 1, 0), 1001, text("map"), None, whole, New),
            (
                "the same, or clock ahead",
                message(1, 1, 0),
                1001,
                text("map"),
                None,
                none,
                NewIfAfter(just_before),
            ),
            ("repeated", text("on"), 1001, text("off"), text("on"), whole, New),
            ("not repeated", text("on"), 999, text("off"), text("on"), whole, by_age),
            ("replaced, no history", text("on"), 999, text("off"), None, none, by_age),
        ];
        for (case, cached, published, value, earlier, unknown_until, verdict) in cases {
            let history = earlier.iter().map(|value| fingerprint(Some(value))).collect();
            let past = Past { value, changed: Some(day(1000)), history, unknown_until, ..Past::default() };
            let sample = Published { value: cached, time: Some(day(published)), ..Published::default() };
            assert_eq!(past.judge(&sample), verdict, "{case}");
        }
    }

    #[test]
    fn a_sample_of_an_absent_key_from_before_the_history_is_reported_only_if_the_marks_cannot_decide() {
        let cases = [
            (Some(false), None, New),
            (Some(true), Some(day(999)), NewIfAfter(7)),
            (Some(true), None, Unordered { unless_after: None }),
            (None, Some(day(999)), Unordered { unless_after: Some(day(1000)) }),
        ];
        for (was_deleted, time, verdict) in cases {
            let past = Past { unknown_until: day(1000), was_deleted, ..Past::default() };
            let judged = past.judge(&Published { value: text("on"), time, ..Published::default() });
            assert_eq!(judged.after((was_deleted == Some(true)).then_some(7)), verdict);
        }
    }
}
