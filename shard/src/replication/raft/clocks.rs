//! The wall clocks of the voters. The leader gets them with the answers to votes and heartbeats, and log time follows them.
//!
//! A clock that is far ahead of the majority does not move log time. Otherwise one node with a wrong clock would change the
//! times of events and expiries of the whole group, and log time never goes back.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use odgm_storage::unpoisoned::Unpoisoned;
use openraft_rt::Instant;

use super::encode::Malformed;
use super::message;
use crate::replication::log_clock::{LogClock, LogTime};
use crate::runtime::{Runtime, ntp64};

/// How far ahead of the majority a leader's clock may be.
const TOLERANCE: Duration = Duration::from_secs(1);
/// How much slower log time goes while it is ahead of the wall clocks: by one part of so many. Keys expire later by it.
const SLOWDOWN: u32 = 1024;

/// What the other clocks showed, with the time of the own monotonic clock at that moment; and the log time.
pub(crate) struct VoterClocks<R: Runtime> {
    heard: Mutex<BTreeMap<u64, (u64, R::Instant)>>,
    log: LogClock,
}

impl<R: Runtime> VoterClocks<R> {
    /// Of a replica whose data show this log time.
    pub(crate) fn new(log_time: u64) -> Self {
        VoterClocks { heard: Mutex::default(), log: LogClock::new(log_time, R::uptime(), SLOWDOWN) }
    }

    /// Notes the clock in front of the answer to a request that was `sent` then, and returns the rest of the answer. A clock
    /// in a slow answer would seem to be behind, so it does not replace an earlier one.
    pub(crate) fn take_clock(
        &self,
        replica: u64,
        bytes: Bytes,
        sent: R::Instant,
    ) -> Result<Bytes, Malformed> {
        let (wall, answer) = message::split_clock(bytes)?;
        let mut heard = self.lock();
        if sent.elapsed() < TOLERANCE || !heard.contains_key(&replica) {
            heard.insert(replica, (wall, R::Instant::now()));
        }
        Ok(answer)
    }

    /// Notes the log time of what was applied.
    pub(crate) fn applied(&self, log_time: u64) {
        let (wall, uptime) = R::clocks();
        self.log.follow(log_time, wall, uptime);
    }

    /// Log time for a leader; `None` while too few of the voters were heard.
    pub(crate) fn log_time(&self, own: u64, voters: impl Iterator<Item = u64>) -> Option<LogTime> {
        let (wall, uptime) = R::clocks();
        Some(self.log.log_time(self.wall_time(wall, own, voters)?, uptime))
    }

    /// Log time for a replica that does not lead.
    pub(crate) fn followed(&self) -> LogTime {
        let (wall, uptime) = R::clocks();
        self.log.followed(wall, uptime)
    }

    /// The time for a command, NTP64: log time without its steps.
    pub(crate) fn time(&self, own: u64, voters: impl Iterator<Item = u64>) -> Option<u64> {
        let (wall, uptime) = R::clocks();
        Some(self.log.read(self.wall_time(wall, own, voters)?, uptime))
    }

    /// The own wall clock, but at most the tolerance ahead of a majority of the voters.
    fn wall_time(&self, wall: u64, own: u64, voters: impl Iterator<Item = u64>) -> Option<u64> {
        let heard = self.lock();
        let shows = |voter: u64| {
            if voter == own {
                return wall;
            }
            heard.get(&voter).map_or(0, |(then, at)| then.saturating_add(ntp64(at.elapsed())))
        };
        let clocks: Vec<u64> = voters.map(shows).collect();
        limited(wall, clocks)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, (u64, R::Instant)>> {
        self.heard.lock().unpoisoned()
    }
}

/// `wall`, or what a majority of the clocks has reached with the tolerance on top.
fn limited(wall: u64, mut clocks: Vec<u64>) -> Option<u64> {
    clocks.sort_unstable_by(|one, other| other.cmp(one));
    match clocks.get(clocks.len() / 2) {
        None | Some(0) => None,
        Some(reached) => Some(wall.min(reached.saturating_add(ntp64(TOLERANCE)))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1 << 32;

    #[test]
    fn a_clock_that_jumps_ahead_is_held_back_by_the_majority() {
        assert_eq!(limited(500 * SECOND, vec![500 * SECOND, 100 * SECOND, 99 * SECOND]), Some(101 * SECOND));
        // Two of three agree.
        assert_eq!(limited(500 * SECOND, vec![500 * SECOND, 499 * SECOND, 99 * SECOND]), Some(500 * SECOND));
    }

    #[test]
    fn a_clock_that_is_behind_is_its_own() {
        assert_eq!(limited(90 * SECOND, vec![90 * SECOND, 100 * SECOND, 99 * SECOND]), Some(90 * SECOND));
    }

    #[test]
    fn the_time_is_unknown_until_a_majority_was_heard() {
        assert_eq!(limited(500 * SECOND, vec![500 * SECOND, 0, 0]), None);
        assert_eq!(limited(500 * SECOND, vec![500 * SECOND, 0]), None);
        assert_eq!(limited(500 * SECOND, vec![500 * SECOND]), Some(500 * SECOND));
    }
}
