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
use openraft::RaftMetrics;
use openraft_rt::Instant;

use crate::planted::{Bug, planted};
use crate::replication::log_clock::{LogClock, LogTime};
use crate::replication::raft::types::{Types, position};
use crate::replication::raft::wire::encode::Malformed;
use crate::replication::raft::wire::message;
use crate::runtime::{Runtime, ntp64};
use crate::state::{Command, ObjectTable};

/// How far a leader's clock may differ from the majority.
const TOLERANCE: Duration = Duration::from_secs(1);
/// While log time is ahead of the wall clocks, it runs slower by one part in this number. Keys expire
/// correspondingly later.
const SLOWDOWN: u32 = 1024;

/// The log clock, and the last reading of each peer's clock with the local monotonic time of its receipt.
pub(crate) struct VoterClocks<R: Runtime> {
    heard: Mutex<BTreeMap<u64, (u64, R::Instant)>>,
    pub(crate) log: LogClock,
}

impl<R: Runtime> VoterClocks<R> {
    pub(crate) fn new(table: &ObjectTable) -> Self {
        let log = LogClock::new(table.log_time(), table.steps(), R::uptime(), SLOWDOWN);
        VoterClocks { heard: Mutex::default(), log }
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

    /// Returns the log time of a leader, or else an estimate.
    pub(crate) fn log_time(&self, metrics: &RaftMetrics<Types<R>>) -> LogTime {
        if let Some((wall, (local, uptime))) = self.consult(metrics) {
            return self.log.log_time(wall, local, uptime);
        }
        let (time, steps) = self.log.estimate(R::clocks());
        LogTime { steps, ..LogTime::steady(time) }
    }

    /// See [`LogClock::stamp`].
    pub(crate) fn stamp(&self, metrics: &RaftMetrics<Types<R>>) -> Option<(u64, Vec<Command>)> {
        self.consult(metrics).map(|(wall, (_, uptime))| self.log.stamp(wall, uptime))
    }

    /// Returns the authoritative wall clock and the local clocks, if this replica leads, has applied the times of
    /// its predecessors, and has heard a majority.
    fn consult(&self, metrics: &RaftMetrics<Types<R>>) -> Option<(u64, (u64, Duration))> {
        if !metrics.state.is_leader() || position(metrics.last_applied.as_ref()?).term != metrics.current_term
        {
            return None;
        }
        let heard = self.lock();
        // In this order, a stall of the thread cannot make the other clocks appear to be ahead.
        let now = R::Instant::now();
        let (wall, uptime) = R::clocks();
        let shows = |voter: u64| {
            if voter == metrics.id {
                return wall;
            }
            heard.get(&voter).map_or(0, |(then, at)| then.saturating_add(ntp64(now - *at)))
        };
        let voters = metrics.membership_config.membership().voter_ids();
        Some((limited(wall, voters.map(shows).collect())?, (wall, uptime)))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, (u64, R::Instant)>> {
        self.heard.lock().unpoisoned()
    }
}

/// Returns `wall` if it is near the time that a majority of the clocks has reached, and otherwise that time. An
/// unknown clock is 0.
fn limited(wall: u64, mut clocks: Vec<u64>) -> Option<u64> {
    clocks.sort_unstable_by(|one, other| other.cmp(one));
    let reached = clocks.get(clocks.len() / 2).copied().filter(|reached| *reached > 0)?;
    let is_near = wall.abs_diff(reached) <= ntp64(TOLERANCE);
    Some(if is_near || (wall < reached && planted(Bug::LeaderKeepsItsTime)) { wall } else { reached })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1 << 32;

    #[test]
    fn a_clock_that_jumps_ahead_is_held_back_by_the_majority() {
        assert_eq!(limited(500 * SECOND, vec![500 * SECOND, 100 * SECOND, 99 * SECOND]), Some(100 * SECOND));
        // Two of three agree.
        assert_eq!(limited(500 * SECOND, vec![500 * SECOND, 499 * SECOND, 99 * SECOND]), Some(500 * SECOND));
    }

    #[test]
    fn a_clock_that_is_far_behind_is_replaced_by_the_majority() {
        assert_eq!(limited(90 * SECOND, vec![90 * SECOND, 100 * SECOND, 99 * SECOND]), Some(99 * SECOND));
    }

    #[test]
    fn the_time_is_unknown_until_a_majority_was_heard() {
        assert_eq!(limited(500 * SECOND, vec![500 * SECOND, 0, 0]), None);
        assert_eq!(limited(500 * SECOND, vec![500 * SECOND, 0]), None);
        assert_eq!(limited(500 * SECOND, vec![500 * SECOND]), Some(500 * SECOND));
    }
}
