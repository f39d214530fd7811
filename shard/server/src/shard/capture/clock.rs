//! Relates the commit times of a partition to the uptime of a replica, whose wall clock may be wrong.

use std::time::Duration;

use crate::runtime::ntp64;

/// A wall clock is wrong if even the promptest changes appear to be applied this late.
const TOLERANCE: Duration = Duration::from_millis(500);
/// Log time runs slower than uptime by less than one part in this number.
const DRIFT: u32 = 512;

/// Commit times (NTP64), each with the uptime at which its change was applied.
#[derive(Debug, Default)]
pub(super) struct CommitClock {
    latest: (u64, Duration),
    promptest: (u64, Duration),
}

impl CommitClock {
    pub(super) fn observe(&mut self, time: u64, now: Duration) {
        self.latest = self.latest.max((time, now));
        if time > self.at_least(now) {
            self.promptest = (time, now);
        }
    }

    pub(super) fn latest(&self) -> u64 {
        self.latest.0
    }

    /// Returns an estimate of log time.
    pub(super) fn log_time(&self, now: Duration) -> u64 {
        self.latest.0.saturating_add(ntp64(now.saturating_sub(self.latest.1)))
    }

    /// Returns the uptime by which an observed change was committed, if `wall` is too far ahead to order samples.
    pub(super) fn committed_by(&self, time: u64, wall: u64, now: Duration) -> Option<Duration> {
        let reached = self.at_least(now);
        let age = Duration::from_secs_f64(reached.saturating_sub(time) as f64 / (1u64 << 32) as f64);
        (wall.saturating_sub(reached) > ntp64(TOLERANCE)).then(|| now.saturating_sub(age))
    }

    fn at_least(&self, now: Duration) -> u64 {
        let elapsed = now.saturating_sub(self.promptest.1);
        self.promptest.0.saturating_add(ntp64(elapsed - elapsed / DRIFT))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_is_ahead_is_told_from_a_replica_that_lags() {
        let (mut clock, seconds) = (CommitClock::default(), Duration::from_secs);
        clock.observe(1000 << 32, seconds(10));
        clock.observe(1001 << 32, seconds(15));
        assert_eq!(clock.committed_by(1001 << 32, 1005 << 32, seconds(15)), None);
        assert_eq!(clock.committed_by(1001 << 32, 1065 << 32, seconds(15)).map(|at| at.as_secs()), Some(11));
    }
}
