//! Time ranges in zenoh's `_time` parameter, such as `[now(-1h)..]`.

use std::time::{Duration, SystemTime};

use zenoh::query::{TimeBound, TimeRange};
use zenoh::time::NTP64;

use crate::zenoh::parse_time_range;

/// A time range; either end may be open.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct TimeWindow(TimeRange<SystemTime>);

impl TimeWindow {
    /// Parses a range in zenoh's syntax; `now` is in NTP64. Returns `None` if the text is invalid.
    pub fn parse(text: &str, now: u64) -> Option<Self> {
        let range = parse_time_range(text)?;
        let now = SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(now >> 32))?
            + Duration::from_nanos(((now & 0xffff_ffff) * 1_000_000_000) >> 32);
        Some(TimeWindow(range.resolve_at(now)))
    }

    /// Returns whether the range contains an NTP64 time.
    pub fn contains(&self, time: u64) -> bool {
        self.0.contains(NTP64(time).to_system_time())
    }

    /// Returns the NTP64 times that the range contains.
    pub fn times(&self) -> std::ops::Range<u64> {
        // A search agrees with `contains` in how zenoh rounds, and needs no case for times that NTP64 lacks.
        let first_without = |mut low: u64, holds: fn(&Self, u64) -> bool| {
            let mut high = u64::MAX;
            while low < high {
                let middle = low.midpoint(high);
                if holds(self, middle) { low = middle + 1 } else { high = middle }
            }
            low
        };
        let start = first_without(0, Self::is_after);
        start..first_without(start, Self::contains)
    }

    /// Returns whether the whole range is later than an NTP64 time.
    pub fn is_after(&self, time: u64) -> bool {
        !TimeRange { end: TimeBound::Unbounded, ..self.0 }.contains(NTP64(time).to_system_time())
    }
}

#[cfg(test)]
mod tests {
    use super::TimeWindow;

    const SECOND: u64 = 1 << 32;
    const NOW: u64 = 1_800_000_000 * SECOND;

    #[test]
    fn a_window_is_counted_from_now() {
        let window = TimeWindow::parse("[now(-2s)..]", NOW).unwrap();
        assert!(window.contains(NOW - SECOND) && window.contains(NOW + SECOND));
        assert!(!window.contains(NOW - 3 * SECOND));
        let closed = TimeWindow::parse("[now(-5s)..now(-2s)]", NOW).unwrap();
        assert!(closed.contains(NOW - 3 * SECOND) && !closed.contains(NOW));
        let times = closed.times();
        assert_eq!(
            [times.start - 1, times.start, times.end - 1, times.end].map(|time| closed.contains(time)),
            [false, true, true, false]
        );
        assert_eq!(TimeWindow::parse("[..]", NOW).unwrap().times(), 0..u64::MAX);
        assert!(TimeWindow::parse("[now()..now(-1s)]", NOW).unwrap().times().is_empty());
        for text in ["", "now", "[now(-2s)", "[a..b]"] {
            assert_eq!(TimeWindow::parse(text, NOW), None, "{text}");
        }
    }
}
