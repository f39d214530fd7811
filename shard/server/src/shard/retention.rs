//! The retention of a series: which samples it accepts, and when each expires. Uses no clock.
//!
//! A sample has no deadline. Its age is that which its name gave it on arrival, plus the time that has elapsed since,
//! so a step of the clock ages no sample. One from an earlier version or a backup can have a later deadline of its own,
//! which it keeps until a user changes the retention.

pub(super) mod sweep;
#[cfg(test)]
mod tests;

use odgm_shard_protocol::model::series::{MAX_AHEAD_MS, Mark, time_of};
use odgm_shard_protocol::object::ObjectKey;
use odgm_shard_protocol::protocol::parameters::millis;

use crate::Result;
use crate::cluster::CollectionRecord;
use crate::cluster::capture::{CaptureSpec, CapturedNames};
use crate::ntp::unix_ms;
use crate::replication::LogTime;
use crate::state::series::Sample;
use crate::state::{ClockStep, ObjectView, Operation};

/// A clock that shows an earlier time, in 1970, has not been set since its machine started.
const CLOCK_SET_UNIX_MS: u64 = 365 * 86_400_000;
/// Clocks that differ by less than this agree.
const DRIFT_MS: u64 = 1000;

/// The rule by which a collection keeps its samples.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Retention {
    names: CapturedNames,
    /// The retentions that also override later deadlines.
    changed: CapturedNames,
    /// Whether a sample with neither a mark nor a deadline never expires.
    has_permanent: bool,
    /// The size of the collection above which its oldest samples are dropped.
    pub(super) max_bytes: Option<u64>,
}

/// The clock by which stored samples expire.
#[derive(Debug, Clone)]
pub(super) struct SampleClock(LogTime);

/// Returns whether an NTP64 time comes from a clock that was not set.
pub(super) fn is_unset(time: u64) -> bool {
    unix_ms(time) < CLOCK_SET_UNIX_MS
}

/// Completes the log time of a replica with its wall clock, NTP64. A divergent replica has no log time just after a
/// step, and a leader that hears no majority does not report how far it is ahead.
pub(super) fn with_wall_clock(time: LogTime, wall: u64) -> LogTime {
    match time.unix_ms.saturating_sub(unix_ms(wall)) {
        _ if time.unix_ms == 0 => LogTime::steady(wall),
        0..DRIFT_MS => time,
        ahead_ms => LogTime { ahead_ms: ahead_ms.max(time.ahead_ms), ..time },
    }
}

impl Retention {
    /// Returns the rule of a collection with these captures and `limits.bytes`, or `None` if it is not a series.
    pub fn new(captures: &[CaptureSpec], bytes: Option<u64>) -> Option<Self> {
        captures.iter().any(|capture| capture.series.is_some()).then(|| Retention {
            names: CapturedNames::new(captures),
            changed: CapturedNames::new(&[]),
            has_permanent: false,
            max_bytes: bytes.filter(|_| captures.iter().all(|capture| capture.drop_oldest)),
        })
    }

    /// Returns the rule of a collection, or `None` if it is not a series.
    pub fn of(collection: &CollectionRecord) -> Option<Self> {
        let rule =
            Retention::new(&collection.capture, collection.spec.limits.bytes.map(|size| size.bytes()))?;
        let mut captures = collection.capture.clone();
        captures
            .iter_mut()
            .filter(|it| !collection.changed_retentions.contains(&it.keys))
            .for_each(|it| it.series = None);
        Some(Retention {
            changed: CapturedNames::new(&captures),
            has_permanent: collection.has_permanent_samples,
            ..rule
        })
    }

    /// Returns whether a sample outlives its retention, because it keeps this stored deadline. 0 is none.
    pub fn keeps_deadline(&self, key: &ObjectKey, stored_unix_ms: u64) -> bool {
        (stored_unix_ms > 0 || self.has_permanent)
            && Mark::decode(key, stored_unix_ms).is_none()
            && self.expires_unix_ms(key).is_some_and(|derived| {
                stored_unix_ms == 0 || stored_unix_ms > derived.saturating_add(DRIFT_MS)
            })
            && self.changed.retention(key).is_none()
    }

    /// Returns the time of a sample plus its retention, or `None` for any other key.
    pub fn expires_unix_ms(&self, key: &ObjectKey) -> Option<u64> {
        Some(unix_ms(time_of(key)?).saturating_add(self.period_ms(key)?))
    }

    /// Returns whether a key is the object of a series, and thus stands for its newest sample.
    pub(super) fn is_series(&self, key: &ObjectKey) -> bool {
        key.entry.is_none() && self.period_ms(key).is_some()
    }

    /// Returns the retention of a sample, or of the samples of an object.
    fn period_ms(&self, key: &ObjectKey) -> Option<u64> {
        self.names.retention(key).map(millis)
    }

    /// Replaces the times to live of samples by marks. Returns the number of dropped samples. `wall` is NTP64.
    ///
    /// Either log time or the wall clock may be wrong, so a time is impossible only if it is by both.
    pub(super) fn admit(&self, operation: &mut Operation, time: &LogTime, wall: u64) -> usize {
        let earliest = time.unix_ms.saturating_sub(time.ahead_ms);
        let latest = if is_unset(wall) { u64::MAX } else { time.unix_ms.max(unix_ms(wall)) + MAX_AHEAD_MS };
        let mut dropped = 0;
        operation.replace_ttls(|key, ttl_ms| match time_of(key).zip(self.expires_unix_ms(key)) {
            None => ttl_ms,
            Some(_) if ttl_ms == Some(Mark::NAMED_ON_ARRIVAL.encode()) => ttl_ms,
            Some((taken, expires)) if expires <= earliest || unix_ms(taken) > latest => {
                dropped += 1;
                Some(Mark::Dropped.encode())
            }
            Some(_) => (time.ahead_ms > 0 || self.has_permanent)
                .then(|| Mark::Kept { ahead_ms: time.ahead_ms }.encode()),
        });
        dropped
    }

    /// Like [`Retention::admit`] during a restore, which may still change the retention, so nothing is dropped. Exactly
    /// the samples that expire in the backup get a mark or a later deadline, by which the tally tells them from its
    /// permanent keys.
    pub(super) fn admit_restored(&self, operation: &mut Operation, time: &LogTime) {
        let mark = Mark::Kept { ahead_ms: time.ahead_ms }.encode();
        operation.replace_ttls(|key, ttl_ms| {
            let deadline = time.unix_ms.saturating_sub(time.ahead_ms).saturating_add(ttl_ms?);
            let is_retained = self
                .expires_unix_ms(key)
                .is_some_and(|derived| deadline <= derived.saturating_add(MAX_AHEAD_MS));
            if is_retained { Some(mark) } else { ttl_ms }
        });
    }
}

impl SampleClock {
    /// Combines a time with the steps that a view has recorded.
    pub(super) fn new(view: &ObjectView, time: &LogTime) -> Result<Self> {
        let mut steps = view.steps()?;
        // The clock of a divergent replica can be set back again.
        steps.retain(|step| unix_ms(step.to) <= time.unix_ms);
        Ok(SampleClock(LogTime { steps, ..*time }))
    }

    fn now_ms(&self) -> u64 {
        self.0.unix_ms
    }

    /// Returns the time on this clock from which the retention of a sample counts.
    fn taken_ms(&self, Sample { time, key, record }: &Sample) -> u64 {
        let (named, written) = (unix_ms(*time), unix_ms(record.time));
        let ahead_ms = match Mark::decode(key, record.expires_unix_ms) {
            _ if is_unset(*time) => u64::MAX,
            Some(Mark::Kept { ahead_ms }) => ahead_ms,
            // An earlier version may have stored it while log time was ahead.
            _ => self.0.ahead_ms,
        };
        let taken = named.saturating_add(ahead_ms).min(named.clamp(written, written + MAX_AHEAD_MS));
        let later = self.0.steps.iter().skip_while(|step| step.precedes(record.time, u64::MAX));
        later.map(ClockStep::length_ms).fold(taken, u64::saturating_add)
    }
}
