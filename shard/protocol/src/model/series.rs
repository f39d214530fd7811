//! Series: objects whose entries are samples, each named by its time.

use std::ops::Range;
use std::time::Duration;

use super::fields::Pointer;
use crate::object::{EntryName, ObjectKey};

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
