//! The wall clocks of the voters. The leader receives them with vote and heartbeat responses, and log time
//! follows them.
//!
//! A clock that is far ahead of the majority does not advance log time. Otherwise one node with a wrong clock
//! would change the event and expiry times of the whole group, and log time never goes back. A clock that is far
//! behind the majority does not hold log time back, or its deadlines would pass early under the next leader.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use odgm_storage::unpoisoned::Unpoisoned;
use openraft_rt::Instant;

use crate::planted::{Bug, planted};
use crate::replication::log_clock::{LogClock, LogTime};
use crate::replication::raft::wire::encode::Malformed;
use crate::replication::raft::wire::message;
use crate::runtime::{Runtime, ntp64};

/// How far a leader's clock may differ from the majority.
const TOLERANCE: Duration = Duration::from_secs(1);
/// While log time is ahead of the wall clocks, it runs slower by one part in this number. Keys expire
/// correspondingly later.
const SLOWDOWN: u32 = 1024;

/// The log clock, and the last reading of each peer's clock with the local monotonic time of its receipt.
pub(crate) struct VoterClocks<R: Runtime> {
    heard: Mutex<BTreeMap<u64, (u64, R::Instant)>>,
    log: LogClock,
}

impl<R: Runtime> VoterClocks<R> {
    /// Creates the clocks for a replica whose data has this log time.
    pub(crate) fn new(log_time: u64) -> Self {
        VoterClocks { heard: Mutex::default(), log: LogClock::new(log_time, R::uptime(), SLOWDOWN) }
    }

    /// Records the clock that prefixes the response to a request sent at `sent`, and returns the rest of the
    /// response.
    pub(crate) fn take_clock(
        &self,
        replica: u64,
        bytes: Bytes,
        sent: R::Instant,
    ) -> Result<Bytes, Malformed> {
        let (wall, answer) = message::split_clock(bytes)?;
        self.hear(replica, wall, sent);
        Ok(answer)
    }

    /// Records a clock. A clock in a slow response would appear to lag, so it does not replace an earlier reading.
    pub(crate) fn hear(&self, replica: u64, wall: u64, sent: R::Instant) {
        let (mut heard, now) = (self.lock(), R::Instant::now());
        if now - sent < TOLERANCE || !heard.contains_key(&replica) {
            heard.insert(replica, (wall, now));
        }
    }

    /// See [`LogClock::align`].
    pub(crate) fn align(&self, log_time: u64, term: Option<u64>) {
        let (wall, uptime) = R::clocks();
        if !planted(Bug::FollowerKeepsItsTime) {
            self.log.align(log_time, term, wall, uptime);
        }
    }

    /// See [`LogClock::catch_up`].
    pub(crate) fn catch_up(&self) {
        self.log.catch_up();
    }

    /// Records the log time of an applied entry.
    pub(crate) fn applied(&self, log_time: u64) {
        let (wall, uptime) = R::clocks();
        self.log.follow(log_time, wall, uptime);
    }

    /// Returns the log time for a leader, or `None` until enough voters have been heard from.
    pub(crate) fn log_time(&self, own: u64, voters: impl Iterator<Item = u64>) -> Option<LogTime> {
        let (wall, uptime) = self.consult(own, voters)?;
        Some(self.log.log_time(wall, uptime))
    }

    /// Returns the log time for a replica that is not the leader.
    pub(crate) fn followed(&self) -> LogTime {
        let (wall, uptime) = R::clocks();
        self.log.followed(wall, uptime)
    }

    /// Returns the time for a command, NTP64: log time without its steps.
    pub(crate) fn time(&self, own: u64, voters: impl Iterator<Item = u64>) -> Option<u64> {
        let (wall, uptime) = self.consult(own, voters)?;
        Some(self.log.read(wall, uptime))
    }

    /// Returns the local wall-clock time, or that of a majority of the voters if it is far ahead, and the uptime.
    /// If the local clock is far behind the majority, advances log time to theirs.
    fn consult(&self, own: u64, voters: impl Iterator<Item = u64>) -> Option<(u64, Duration)> {
        // In this order, a stall of the thread cannot make the other clocks appear to be ahead.
        let (heard, now, (wall, uptime)) = (self.lock(), R::Instant::now(), R::clocks());
        let shows = |voter: u64| {
            if voter == own {
                return wall;
            }
            heard.get(&voter).map_or(0, |(then, at)| then.saturating_add(ntp64(now - *at)))
        };
        let reached = reached(voters.map(shows).collect())?;
        if reached.saturating_sub(wall) > ntp64(TOLERANCE) && !planted(Bug::LeaderKeepsItsTime) {
            self.log.follow(reached, wall, uptime);
        }
        Some((capped(wall, reached), uptime))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, (u64, R::Instant)>> {
        self.heard.lock().unpoisoned()
    }
}

/// Returns the time that a majority of the clocks has reached. An unknown clock is 0.
fn reached(mut clocks: Vec<u64>) -> Option<u64> {
    clocks.sort_unstable_by(|one, other| other.cmp(one));
    clocks.get(clocks.len() / 2).copied().filter(|reached| *reached > 0)
}

/// A clock beyond the tolerance does not count at all, or its step would shorten every TTL by the tolerance.
fn capped(wall: u64, reached: u64) -> u64 {
    if wall.saturating_sub(reached) > ntp64(TOLERANCE) { reached } else { wall }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1 << 32;

    fn limited(wall: u64, clocks: Vec<u64>) -> Option<u64> {
        Some(capped(wall, reached(clocks)?))
    }

    #[test]
    fn a_clock_that_jumps_ahead_is_held_back_by_the_majority() {
        assert_eq!(limited(500 * SECOND, vec![500 * SECOND, 100 * SECOND, 99 * SECOND]), Some(100 * SECOND));
        // Two of three agree.
        assert_eq!(limited(500 * SECOND, vec![500 * SECOND, 499 * SECOND, 99 * SECOND]), Some(500 * SECOND));
    }

    #[test]
    fn clock_that_is_behind_is_not_adjusted() {
        assert_eq!(limited(90 * SECOND, vec![90 * SECOND, 100 * SECOND, 99 * SECOND]), Some(90 * SECOND));
    }

    #[test]
    fn the_time_is_unknown_until_a_majority_was_heard() {
        assert_eq!(limited(500 * SECOND, vec![500 * SECOND, 0, 0]), None);
        assert_eq!(limited(500 * SECOND, vec![500 * SECOND, 0]), None);
        assert_eq!(limited(500 * SECOND, vec![500 * SECOND]), Some(500 * SECOND));
    }
}
