//! Captured samples that are not stored yet, and the applied changes that confirm them.

use std::collections::BTreeSet;
use std::time::Duration;

use metrics::counter;
use odgm_shard_protocol::model::series;
use odgm_shard_protocol::object::{ObjectKey, Value};
use odgm_shard_protocol::protocol::parameters::millis;
use odgm_storage::data::Direction;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::cluster::capture::Capture;
use crate::ntp::unix_ms;
use crate::shard::budget::Reservation;
use crate::shard::metrics::CAPTURE_DROPPED;
use crate::shard::write_counts::{CollectionCounts, WriteResult};
use crate::state::{ObjectView, Origin, Step};

/// How long a sample is held after it is due. Much longer than an election.
pub(super) const HOLD: Duration = Duration::from_secs(30);
/// How long a change waits for its sample.
pub(super) const EARLY: Duration = Duration::from_secs(5);

/// How long a divergent replica holds its samples once it accepts writes again after a pause. It reconnects meanwhile,
/// and merges what the others have written.
pub(super) const RESUMING: Duration = Duration::from_secs(2);
/// How far the times at which two replicas receive a sample are expected to differ.
pub(super) const CLOCK_SKEW: Duration = Duration::from_secs(1);

/// Maximum number of changes that are searched for those of a key.
pub(super) const SEARCHED_CHANGES: usize = 1 << 16;

/// The moment at which a sample arrived.
#[derive(Debug, Clone, Copy)]
pub(super) struct Arrival {
    pub(super) uptime: Duration,
    /// An estimate of log time, NTP64, for comparisons with commit times.
    pub(super) wall: u64,
}

/// A put or delete of one key.
#[derive(Debug)]
pub(super) struct HeldSample {
    pub(super) key: ObjectKey,
    /// `None` is a delete.
    pub(super) value: Option<Value>,
    pub(super) ttl: Option<Duration>,
    pub(super) every: Option<Duration>,
    /// The time that names the entry of a series. It is not part of `key`, because replicas may disagree on it.
    pub(super) time: Option<u64>,
    pub(super) arrival: Arrival,
    /// The uptime at which it was [sent](super::overtaken::sent), if it is late.
    pub(super) sent: Option<Duration>,
    pub(super) fingerprint: u64,
    /// Why the value is missing from a put. It is held only to withdraw the older value.
    pub(super) dropped: Option<DropReason>,
    /// Whether it comes from the cache of a publisher, and may have been stored and replaced before.
    pub(super) is_unordered: bool,
    /// `None` if the sample shares the value of one with wildcards.
    pub(super) reservation: Option<Reservation>,
}

impl HeldSample {
    pub(super) fn new(capture: &Capture, key: ObjectKey, value: Option<Value>, arrival: Arrival) -> Self {
        let fingerprint = fingerprint(value.as_ref());
        HeldSample {
            key,
            value,
            ttl: capture.ttl,
            every: capture.every,
            time: None,
            arrival,
            sent: None,
            fingerprint,
            dropped: None,
            is_unordered: false,
            reservation: None,
        }
    }

    /// Returns whether this is the part of a sample with wildcards for one key.
    pub(super) fn is_expanded(&self) -> bool {
        self.reservation.is_none()
    }

    pub(super) fn step(&self) -> Step {
        let (mut key, ttl_ms) = (self.key.clone(), self.ttl.map(millis));
        key.entry = self.time.map(series::name).or(key.entry);
        match self.value.clone() {
            Some(value) => Step::Put { key, value, ttl_ms },
            None => Step::Delete { key },
        }
    }

    /// Returns the time by which a serving replica that received this sample has proposed it.
    pub(super) fn due_by(&self) -> Duration {
        self.arrival.uptime + self.every.unwrap_or_default()
    }
}

/// Returns how much longer a series keeps a sample, or `None` if its time is too old or too far ahead.
pub(super) fn remaining(retention: Duration, time: u64, now: u64) -> Option<Duration> {
    let (time, now) = (unix_ms(time), unix_ms(now));
    let left = time.saturating_add(millis(retention)).saturating_sub(now);
    (left > 0 && time <= now + series::MAX_AHEAD_MS).then(|| Duration::from_millis(left))
}

/// A change that this replica applied while it was not serving.
#[derive(Debug)]
pub(super) struct AppliedChange {
    pub(super) key: ObjectKey,
    /// `None` if a command is known to have made the change.
    pub(super) fingerprint: Option<u64>,
    /// [`Origin::Command`] with a fingerprint means that the origin is unknown.
    pub(super) origin: Origin,
    pub(super) is_delete: bool,
    /// The commit time, NTP64.
    pub(super) time: u64,
    /// The uptime by which it was committed, if the wall clock cannot be compared with `time`.
    pub(super) committed_by: Option<Duration>,
    /// Whether this replica was capturing when it was committed, and so may still receive an earlier sample.
    pub(super) may_follow_sample: bool,
}

/// Returns the last changes of keys: their values, and their retained deletes after a commit time. Blocks on disk I/O.
pub(super) fn last_changes(view: &ObjectView, keys: Vec<ObjectKey>, since: u64) -> Vec<AppliedChange> {
    let (mut changes, mut absent) = (Vec::new(), BTreeSet::new());
    for key in keys {
        match view.get(&key) {
            Ok(Some(record)) => changes.push(AppliedChange {
                key,
                fingerprint: Some(fingerprint(Some(&record.value))),
                origin: Origin::Command,
                committed_by: None,
                may_follow_sample: true,
                is_delete: false,
                time: record.time,
            }),
            _ => absent.extend([key]),
        }
    }
    let searched = if absent.is_empty() { 0 } else { SEARCHED_CHANGES };
    let recent = view.changes(1, view.revision(), Direction::Backward).take(searched).map_while(Result::ok);
    let deletes = recent.take_while(|change| change.time > since).filter(|change| absent.remove(&change.key));
    changes.extend(deletes.map(|change| AppliedChange {
        key: change.key,
        fingerprint: None,
        origin: Origin::Command,
        committed_by: None,
        may_follow_sample: true,
        is_delete: true,
        time: change.time,
    }));
    changes
}

/// Returns a hash that identifies a value, or a delete.
pub(super) fn fingerprint(value: Option<&Value>) -> u64 {
    let Some(Value { payload, encoding, attachment }) = value else { return 0 };
    let parts = [&payload[..], encoding.as_bytes(), attachment.as_deref().unwrap_or_default()];
    parts.into_iter().fold(1, |seed, part| xxh3_64_with_seed(part, seed))
}

/// Why a sample was not stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DropReason {
    KeyTooLong,
    InvalidValue,
    InvalidTime,
    Quota,
    /// A quota that admits the sample a moment later.
    Throttled,
    DiskFull,
    Standby,
    Overload,
    Unavailable,
    Lost,
}

impl DropReason {
    pub(super) const ALL: [DropReason; 9] = [
        DropReason::Lost,
        DropReason::InvalidTime,
        DropReason::KeyTooLong,
        DropReason::InvalidValue,
        DropReason::Quota,
        DropReason::DiskFull,
        DropReason::Standby,
        DropReason::Overload,
        DropReason::Unavailable,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            DropReason::KeyTooLong => "key_too_long",
            DropReason::InvalidValue => "invalid_value",
            DropReason::InvalidTime => "invalid_time",
            DropReason::Quota | DropReason::Throttled => "quota",
            DropReason::DiskFull => "disk_full",
            DropReason::Standby => "standby",
            DropReason::Overload => "overload",
            DropReason::Unavailable => "unavailable",
            DropReason::Lost => "lost",
        }
    }

    pub(super) fn count(self, counts: &CollectionCounts, samples: usize) {
        let reason = self.name();
        counts.add(WriteResult::Dropped(reason), samples);
        counter!(CAPTURE_DROPPED, "collection" => counts.collection.to_string(), "reason" => reason)
            .increment(samples as u64);
    }
}
