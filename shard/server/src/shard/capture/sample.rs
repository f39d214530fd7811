//! Captured samples that are not stored yet, and the applied changes that confirm them.

use std::time::Duration;

use metrics::counter;
use odgm_shard_protocol::object::{CollectionName, ObjectKey, Value};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::shard::budget::Reservation;
use crate::shard::metrics::CAPTURE_DROPPED;

/// How long a sample is held after it is due. Much longer than an election.
pub(super) const HOLD: Duration = Duration::from_secs(30);

/// The moment at which a sample arrived.
#[derive(Debug, Clone, Copy)]
pub(super) struct Arrival {
    pub(super) uptime: Duration,
    /// NTP64, for comparisons with commit times.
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
    pub(super) arrival: Arrival,
    pub(super) _reservation: Reservation,
}

impl HeldSample {
    /// Returns the time by which a serving replica that received this sample has proposed it.
    pub(super) fn due_by(&self) -> Duration {
        self.arrival.uptime + self.every.unwrap_or_default()
    }
}

/// A change that this replica applied while it was not serving.
#[derive(Debug)]
pub(super) struct AppliedChange {
    pub(super) key: ObjectKey,
    pub(super) fingerprint: u64,
    pub(super) revision: u64,
    /// The commit time, NTP64.
    pub(super) time: u64,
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
    Quota,
    DiskFull,
    Overload,
    Unavailable,
}

impl DropReason {
    pub(super) const ALL: [DropReason; 6] = [
        DropReason::KeyTooLong,
        DropReason::InvalidValue,
        DropReason::Quota,
        DropReason::DiskFull,
        DropReason::Overload,
        DropReason::Unavailable,
    ];

    pub(super) fn count(self, collection: &CollectionName, samples: usize) {
        let reason = match self {
            DropReason::KeyTooLong => "key_too_long",
            DropReason::InvalidValue => "invalid_value",
            DropReason::Quota => "quota",
            DropReason::DiskFull => "disk_full",
            DropReason::Overload => "overload",
            DropReason::Unavailable => "unavailable",
        };
        counter!(CAPTURE_DROPPED, "collection" => collection.to_string(), "reason" => reason)
            .increment(samples as u64);
    }
}
