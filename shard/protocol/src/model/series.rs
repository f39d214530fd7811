//! Series: objects whose entries are samples, each named by its time.

use std::fmt::Debug;
use std::ops::Range;
use std::time::Duration;

use super::fields::Pointer;
use crate::object::{EntryName, ObjectId, ObjectKey};

/// How far the time of a sample may be ahead of the clock of the node.
pub const MAX_AHEAD_MS: u64 = 60_000;

/// Returns the name of the sample with an NTP64 time. The names sort as the times do.
pub fn name(time: u64) -> EntryName {
    EntryName::parse(&format!("{time:016x}")).expect("hexadecimal digits form a valid name")
}

/// Returns the time of a sample, or `None` if the key is not named like one.
pub fn time_of(key: &ObjectKey) -> Option<u64> {
    let name = key.entry.as_ref()?.as_str();
    let is_time = name.len() == 16 && name.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    u64::from_str_radix(name, 16).ok().filter(|_| is_time)
}

/// Returns the entry whose value names a sample that is not current, because a newer one could not be stored.
pub fn withdrawal_key(object: &ObjectId) -> ObjectKey {
    ObjectKey { object: object.clone(), entry: EntryName::parse("withdrawn").ok() }
}

/// What the serving replica decided about a sample. From cluster format 7 on, it takes the place of the time to live in
/// the command, and of the deadline in the record. Most samples need none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mark {
    /// The time is impossible. The put changes nothing, and its result has revision 0.
    Dropped,
    /// The sample is stored without a deadline.
    Kept {
        /// How far log time was ahead of the clock that named the sample.
        ahead_ms: u64,
    },
}

impl Mark {
    /// No time to live that a client can send, and no deadline that results from one, has this bit.
    const BIT: u64 = 1 << 63;

    /// The mark of a sample that the serving replica has named. Its age counts from its commit, and a retry of its command
    /// may have another name.
    pub const NAMED_ON_ARRIVAL: Mark = Mark::Kept { ahead_ms: 1 << 62 };

    /// Returns the mark that the time to live or the deadline of a key stands for, if any.
    pub fn decode(key: &ObjectKey, ms: u64) -> Option<Mark> {
        let ahead_ms = ms.checked_sub(Mark::BIT)?;
        time_of(key).map(|_| if ms == u64::MAX { Mark::Dropped } else { Mark::Kept { ahead_ms } })
    }

    /// The inverse of [`Mark::decode`].
    pub fn encode(self) -> u64 {
        match self {
            Mark::Dropped => u64::MAX,
            Mark::Kept { ahead_ms } => Mark::BIT | ahead_ms,
        }
    }
}

/// Derives the expiry times of samples, which are not stored.
pub trait SampleExpiry: Debug + Send + Sync {
    /// Returns the time of a sample plus its retention, or `None` if the key belongs to no series.
    fn expires_unix_ms(&self, key: &ObjectKey) -> Option<u64>;

    /// Returns whether a sample outlives its retention, because it keeps this stored deadline.
    fn keeps_deadline(&self, _key: &ObjectKey, _stored_unix_ms: u64) -> bool {
        false
    }
}

/// `step` and `of`: one result for each interval of a series.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Thinning {
    /// The length of the intervals, which are counted from the Unix epoch.
    pub step: Duration,
    /// The number to summarize. Without it, the result is the last sample of the interval.
    pub of: Option<Pointer>,
}

impl Thinning {
    /// Returns the interval that contains a time, in NTP64.
    pub fn interval(&self, time: u64) -> Range<u64> {
        let step_ms = self.step.as_millis().max(1);
        // zenoh rounds down when it converts a time to NTP64, so the bounds do too.
        let start_ms = ((u128::from(time) * 1000 + 999) >> 32) / step_ms * step_ms;
        let ntp64 = |ms: u128| u64::try_from((ms << 32) / 1000).unwrap_or(u64::MAX);
        ntp64(start_ms)..ntp64(start_ms + step_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_adjoin_and_contain_their_times() {
        for step_ms in [1, 7, 250, 300_000, 86_400_000] {
            let thinning = Thinning { step: Duration::from_millis(step_ms), of: None };
            for time in (0..1000).map(|number| (1_800_000_000 << 32) + number * 123_456_789) {
                let interval = thinning.interval(time);
                assert!(interval.contains(&time));
                assert_eq!(thinning.interval(interval.end - 1), interval);
                assert_eq!(thinning.interval(interval.end).start, interval.end);
            }
        }
        let tenth = (1 << 32) / 10;
        assert_eq!(Thinning { step: Duration::from_millis(100), of: None }.interval(tenth).start, tenth);
        assert_eq!(Thinning { step: Duration::MAX, of: None }.interval(7), 0..u64::MAX);
    }
}
