//! The retention window for responses by request id, measured on the writer's monotonic clock and converted
//! to log time.
//!
//! Log time follows the wall clocks and steps forward with them, for example when a machine first
//! synchronizes with NTP or when the leader changes. A window in log time alone would expire at such a step,
//! and a command retried a second later would run twice.

use std::collections::VecDeque;
use std::time::Duration;

use openraft_rt::Instant;

use crate::planted::{Bug, planted};
use crate::runtime::unix_ms;

/// The window exceeds the requested length by at most `1 / PARTS` of it.
const PARTS: u32 = 64;

/// The log times that a writer assigned to its batches, paired with its monotonic clock.
#[derive(Debug)]
pub(super) struct RidWindow<I> {
    length: Duration,
    /// Oldest first. The first element is the newest one outside the window, if there is one.
    stamped: VecDeque<(I, u64)>,
}

impl<I: Instant> RidWindow<I> {
    pub(super) fn new(length: Duration) -> Self {
        RidWindow { length, stamped: VecDeque::new() }
    }

    /// Returns the window of a batch written `now` at log time `time` (NTP64), in milliseconds before that
    /// time. A writer that has been writing for less than a full window does not know the times of other
    /// writers' batches, so it expires nothing.
    pub(super) fn ms(&mut self, now: I, time: u64) -> u64 {
        let spaced = |(last, _): &(I, u64)| now - *last >= self.length / PARTS;
        if self.stamped.back().is_none_or(spaced) {
            self.stamped.push_back((now, time));
        }
        while self.stamped.get(1).is_some_and(|(at, _)| now - *at > self.length) {
            self.stamped.pop_front();
        }
        match self.stamped.front() {
            _ if planted(Bug::RidWindowInLogTime) => self.length.as_secs() * 1_000,
            Some((at, stamp)) if now - *at > self.length => unix_ms(time).saturating_sub(unix_ms(*stamp)),
            _ => u64::MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::runtime::ntp64;

    const HOUR: Duration = Duration::from_secs(3600);
    const MINUTE: Duration = Duration::from_secs(60);
    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the expiry cutoff of a batch written `after` the start, when the wall clock reads `wall`.
    fn forgets_before(
        window: &mut RidWindow<Instant>,
        start: Instant,
        after: Duration,
        wall: Duration,
    ) -> Duration {
        let ms = window.ms(start + after, ntp64(wall));
        wall.saturating_sub(Duration::from_millis(ms))
    }

    #[test]
    fn nothing_is_forgotten_before_a_window_has_passed() {
        let (mut window, start) = (RidWindow::new(MINUTE), Instant::now());
        assert_eq!(forgets_before(&mut window, start, Duration::ZERO, HOUR), Duration::ZERO);
        assert_eq!(forgets_before(&mut window, start, MINUTE, HOUR + MINUTE), Duration::ZERO);
    }

    #[test]
    fn entries_older_than_the_window_are_forgotten_with_a_steady_clock() {
        let (mut window, start) = (RidWindow::new(MINUTE), Instant::now());
        for second in 0..200 {
            let cut = forgets_before(&mut window, start, second * SECOND, HOUR + second * SECOND);
            let asked = HOUR + second.saturating_sub(60) * SECOND;
            assert!(cut <= asked && (second < 65 || cut >= asked - 3 * SECOND), "after {second} s: {cut:?}");
        }
    }

    #[test]
    fn a_clock_that_steps_ahead_forgets_no_sooner() {
        let (mut window, start) = (RidWindow::new(MINUTE), Instant::now());
        for second in 0..100 {
            forgets_before(&mut window, start, second * SECOND, HOUR + second * SECOND);
        }
        let stepped = forgets_before(&mut window, start, 100 * SECOND, 1000 * HOUR);
        assert!(stepped <= HOUR + 40 * SECOND, "{stepped:?}");
        let later = forgets_before(&mut window, start, 130 * SECOND, 1000 * HOUR + 30 * SECOND);
        assert!(later <= HOUR + 70 * SECOND, "{later:?}");
        let over = forgets_before(&mut window, start, 165 * SECOND, 1000 * HOUR + 65 * SECOND);
        assert!(over >= 1000 * HOUR, "{over:?}");
    }

    #[test]
    fn writer_idle_for_a_window_forgets_only_its_earlier_writes() {
        let (mut window, start) = (RidWindow::new(MINUTE), Instant::now());
        forgets_before(&mut window, start, Duration::ZERO, HOUR);
        let cut = forgets_before(&mut window, start, 600 * SECOND, HOUR + 600 * SECOND);
        assert!((HOUR - SECOND..=HOUR).contains(&cut), "{cut:?}");
    }
}
