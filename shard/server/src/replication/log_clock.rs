//! Log time on one replica: the time by which keys expire.
//!
//! It advances at the rate of real time, even when the wall clock is adjusted:
//!
//! | the wall clock | log time |
//! |---|---|
//! | is slightly ahead | follows the wall clock |
//! | steps ahead | steps with it; the step is recorded, so that older keys do not expire early |
//! | is behind, because it was set back or another replica's was ahead | advances slightly slower than real time |
//!
//! Real time is the machine's uptime, including time spent suspended. While log time is ahead of the wall clock, a
//! restart loses the downtime, so the clocks of two replicas can differ. A follower therefore
//! takes the time of its leader even if that is earlier than its own.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;

use crate::planted::{Bug, planted};
use crate::runtime::{ntp64, unix_ms};
use crate::state::{EarlierClock, Horizon};

/// Minimum wall-clock offset that counts as a step, in NTP64; smaller offsets are drift. Replicating a log
/// entry takes less time than this.
const STEP: u64 = 1 << 32;
/// Number of steps that are remembered. Keys written before a forgotten step may expire early by the size of
/// that step.
const STEPS: usize = 16;
/// Two log clocks drift apart by less than one part in this number.
const DRIFT: u32 = 512;

/// A forward jump of log time without elapsed real time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockStep {
    /// Log time before the step, NTP64. Deadlines of keys written up to this time use the clock from before
    /// the step.
    pub from: u64,
    /// Log time after the step, NTP64.
    pub to: u64,
}

/// The current log time and the steps that led to it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogTime {
    /// Milliseconds since the Unix epoch.
    pub unix_ms: u64,
    /// How far log time is ahead of wall clocks that were set back, in milliseconds.
    pub ahead_ms: u64,
    /// The steps known to this replica, oldest first.
    pub steps: Vec<ClockStep>,
}

impl LogTime {
    /// Creates a log time without steps.
    pub fn steady(ntp64: u64) -> Self {
        LogTime { unix_ms: unix_ms(ntp64), ..LogTime::default() }
    }

    /// Returns the clocks, in Unix milliseconds, for keys written before the first step, between two steps,
    /// and since the last step. A key written before a step expires by a clock that excludes that step.
    pub(crate) fn clocks(&self) -> Vec<u64> {
        let mut clocks = vec![self.unix_ms];
        for step in self.steps.iter().rev() {
            let before = clocks.last().copied().unwrap_or(0);
            clocks.push(before.saturating_sub(unix_ms(step.to) - unix_ms(step.from)));
        }
        clocks.reverse();
        clocks
    }

    /// Returns the horizon `lag_ms` milliseconds in the past.
    pub(crate) fn horizon(&self, lag_ms: u64) -> Horizon {
        let now = self.unix_ms.saturating_sub(lag_ms);
        if self.steps.is_empty() {
            return Horizon::at(now);
        }
        let earlier = self.steps.iter().zip(self.clocks()).map(|(step, clock)| EarlierClock {
            step_from: step.from,
            step_to_unix_ms: unix_ms(step.to),
            unix_ms: clock.saturating_sub(lag_ms),
        });
        Horizon::after_steps(now, earlier.collect())
    }

    /// Returns the index of the clock by which a key expires, given its write time (NTP64) and deadline (Unix
    /// milliseconds).
    pub(crate) fn clock_of(&self, written: u64, deadline: u64) -> usize {
        // An increment keeps the deadline of the earlier write. A deadline is never below the time that it
        // was computed from.
        let since = |step: &ClockStep| written > step.from && deadline > unix_ms(step.to);
        self.steps.iter().take_while(|step| since(step)).count()
    }
}

/// Detects steps of the wall clock.
#[derive(Debug, Default)]
pub(crate) struct WallSteps(Option<(u64, Duration)>);

impl WallSteps {
    /// Returns whether the clock has stepped since the last recorded reading.
    pub(crate) fn has_stepped(&self, wall: u64, uptime: Duration) -> bool {
        WallSteps(self.0).observe(wall, uptime) != 0
    }

    /// Returns the clock step since the last call, in milliseconds; 0 if the clock approximately followed
    /// real time.
    pub(crate) fn observe(&mut self, wall: u64, uptime: Duration) -> i64 {
        let Some((before, at)) = self.0.replace((wall, uptime)) else { return 0 };
        let expected = before.saturating_add(ntp64(uptime.saturating_sub(at)));
        let distance = i64::try_from(unix_ms(wall.abs_diff(expected))).unwrap_or(i64::MAX);
        match wall.abs_diff(expected) >= STEP {
            true if wall < expected => -distance,
            true => distance,
            false => 0,
        }
    }
}

/// The clock of a replica.
#[derive(Debug)]
pub(crate) struct LogClock {
    state: Mutex<State>,
    /// While ahead of the wall clock, log time runs slower than real time by one part in this number.
    slower: u32,
}

#[derive(Debug, Default)]
struct State {
    /// Log time, NTP64, at uptime `at`.
    log_time: u64,
    at: Duration,
    /// Whether log time has matched a wall clock or a running leader since startup. From then on, a gap is a step
    /// rather than time during which this replica was down or lagging.
    in_step: bool,
    has_caught_up: bool,
    /// The term and the uptime of the last [`LogClock::align`].
    aligned: Option<(u64, Duration)>,
    /// Whether log time was a step ahead of the wall clock, which has not overtaken it since.
    was_ahead: bool,
    /// How far [`LogClock::align`] has set the clock back, NTP64. The entries may just have been late, so making up
    /// this time is not a step.
    yielded: u64,
    steps: VecDeque<ClockStep>,
}

impl LogClock {
    /// Creates a clock from the log time stored in the replica's data at startup.
    pub(crate) fn new(log_time: u64, uptime: Duration, slower: u32) -> Self {
        let state = State { log_time, at: uptime, ..State::default() };
        LogClock { state: Mutex::new(state), slower }
    }

    /// Adopts a log time that was applied.
    pub(crate) fn follow(&self, log_time: u64, wall: u64, uptime: Duration) {
        let mut state = self.lock();
        state.pass(wall, uptime, self.slower);
        state.reach(log_time, wall);
        state.in_step |= log_time.abs_diff(wall) < STEP;
    }

    /// Adopts a new log time from the leader of a term, if the term is known. Deadlines were computed from that time,
    /// so they would pass early on a clock that is ahead of it. The clock therefore goes back, but not behind the wall
    /// clock. Within a term it only corrects drift, because a larger difference means that the entry is late.
    pub(crate) fn align(&self, log_time: u64, term: Option<u64>, wall: u64, uptime: Duration) {
        let mut state = self.lock();
        state.pass(wall, uptime, self.slower);
        // Another thread may have read the clocks after the caller.
        let mut time = log_time.max(wall).saturating_add(ntp64(state.at - uptime));
        if let Some((_, then)) = state.aligned.filter(|(known, _)| Some(*known) == term) {
            time = time.max(state.log_time.saturating_sub(ntp64(uptime.saturating_sub(then) / DRIFT)));
        }
        state.aligned = term.map(|term| (term, uptime));
        state.go_back(time);
        state.reach(log_time, wall);
        state.in_step |= state.has_caught_up && log_time > wall;
    }

    /// Records that the replica has applied all entries that were written before it started.
    pub(crate) fn catch_up(&self) {
        self.lock().has_caught_up = true;
    }

    /// Returns the current log time, NTP64. It is never behind `wall`, the reading of the authoritative wall
    /// clocks.
    pub(crate) fn read(&self, wall: u64, uptime: Duration) -> u64 {
        let mut state = self.lock();
        state.pass(wall, uptime, self.slower);
        state.reach(wall, wall);
        state.in_step = true;
        state.log_time
    }

    /// Returns the current log time together with its steps.
    pub(crate) fn log_time(&self, wall: u64, uptime: Duration) -> LogTime {
        let now = self.read(wall, uptime);
        let ahead = Some(now.saturating_sub(wall)).filter(|ahead| *ahead >= STEP);
        let steps = self.lock().steps.iter().copied().collect();
        LogTime { unix_ms: unix_ms(now), ahead_ms: ahead.map_or(0, unix_ms), steps }
    }

    /// Returns the log time of a follower: the last applied time plus the time elapsed since.
    pub(crate) fn followed(&self, wall: u64, uptime: Duration) -> LogTime {
        let mut state = self.lock();
        state.pass(wall, uptime, self.slower);
        LogTime {
            unix_ms: unix_ms(state.log_time),
            ahead_ms: 0,
            steps: state.steps.iter().copied().collect(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }
}

impl State {
    /// Advances to the given uptime.
    fn pass(&mut self, wall: u64, uptime: Duration, slower: u32) {
        let passed = uptime.saturating_sub(self.at);
        let is_ahead = self.log_time.saturating_add(ntp64(passed)) > wall;
        let advance_by = match is_ahead {
            true if planted(Bug::StandingLogTime) => Duration::ZERO,
            true => passed - passed / slower,
            false => passed,
        };
        self.log_time = self.log_time.saturating_add(ntp64(advance_by));
        self.at = self.at.max(uptime);
    }

    fn reach(&mut self, time: u64, wall: u64) {
        self.was_ahead |= self.log_time.saturating_sub(wall) >= STEP;
        if time <= self.log_time {
            return;
        }
        let made_up = self.yielded.min(time - self.log_time);
        self.yielded -= made_up;
        // Only a step brings the wall clock to a time that was yielded.
        if time.saturating_sub(wall) >= STEP {
            self.log_time += made_up;
        }
        // A large step of the wall clock may end just ahead of log time.
        let is_overtaken = time <= wall && std::mem::take(&mut self.was_ahead);
        if self.in_step && (is_overtaken || time - self.log_time >= STEP) {
            if self.steps.len() == STEPS {
                self.steps.pop_front();
            }
            self.steps.push_back(ClockStep { from: self.log_time, to: time });
        }
        self.log_time = time;
    }

    fn go_back(&mut self, time: u64) {
        let Some(mut distance) = self.log_time.checked_sub(time) else { return };
        // The leader has not taken these steps, or only in part.
        for step in self.steps.iter_mut().rev().take_while(|step| step.to > time) {
            let undone = distance.min(step.to - step.from);
            (step.to, distance) = (step.to - undone, distance - undone);
        }
        self.steps.retain(|step| step.from < step.to);
        (self.log_time, self.yielded) = (time, self.yielded.saturating_add(distance));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1 << 32;
    const HOUR: u64 = 3600 * SECOND;
    const NOW: u64 = 1_800_000_000 * SECOND;

    /// Returns an uptime.
    fn up(seconds: u64) -> Duration {
        Duration::from_secs(1000 + seconds)
    }

    fn seconds(later: u64, earlier: u64) -> f64 {
        (later - earlier) as f64 / SECOND as f64
    }

    #[test]
    fn log_time_advances_when_the_wall_clock_is_set_back() {
        let clock = LogClock::new(0, up(0), 1024);
        assert_eq!(clock.read(NOW + HOUR, up(0)), NOW + HOUR);
        let passed = |at: u64| seconds(clock.read(NOW + at * SECOND, up(at)), NOW + HOUR);
        assert!((9.9..=10.0).contains(&passed(10)), "nearly as fast as real time");
        assert!((3590.0..3600.0).contains(&passed(3600)));
        assert_eq!(clock.log_time(NOW + HOUR, up(3600)).steps, []);
    }

    #[test]
    fn replica_that_starts_behind_its_log_time_resumes_from_it() {
        let clock = LogClock::new(NOW + HOUR, up(0), 1024);
        let later = clock.read(NOW + 5 * SECOND, up(5));
        assert!((4.9..=5.0).contains(&seconds(later, NOW + HOUR)));
    }

    #[test]
    fn small_wall_clock_lead_is_adopted_and_is_not_a_step() {
        let clock = LogClock::new(0, up(0), 1024);
        clock.read(NOW, up(0));
        let time = clock.log_time(NOW + SECOND + SECOND / 2, up(1));
        assert_eq!((time.unix_ms, time.steps), (unix_ms(NOW) + 1500, Vec::new()));
    }

    #[test]
    fn writes_before_a_clock_step_lose_no_time() {
        let clock = LogClock::new(0, up(0), 1024);
        clock.read(NOW, up(0));
        let time = clock.log_time(NOW + HOUR + 10 * SECOND, up(10));
        assert_eq!(time.steps, [ClockStep { from: NOW + 10 * SECOND, to: NOW + HOUR + 10 * SECOND }]);
        let start = unix_ms(NOW);
        assert_eq!(time.clocks(), [start + 10_000, start + 3_610_000]);
        // TTLs of 30 s and two hours set before the step, and of two hours set after it.
        assert_eq!(time.clock_of(NOW, start + 30_000), 0);
        assert_eq!(time.clock_of(NOW, start + 7_200_000), 0);
        let since = NOW + HOUR + 11 * SECOND;
        assert_eq!(time.clock_of(since, unix_ms(since) + 7_200_000), 1);
        assert_eq!(time.clock_of(since, start + 30_000), 0, "an increment keeps the deadline");
        let horizon = time.horizon(1000);
        assert!(horizon.has_passed(NOW, start + 9_000) && !horizon.has_passed(NOW, start + 9_001));
        assert!(!horizon.has_passed(since, start + 30_000), "an increment keeps the deadline");
    }

    #[test]
    fn replica_downtime_is_not_a_clock_step() {
        let clock = LogClock::new(NOW, up(0), 1024);
        assert_eq!(clock.log_time(NOW + HOUR, up(1)).steps, []);
        // Time during which a follower lagged is not a step either.
        let clock = LogClock::new(NOW, up(0), 1024);
        clock.follow(NOW + SECOND, NOW + HOUR, up(1));
        clock.follow(NOW + HOUR, NOW + HOUR, up(2));
        assert_eq!(clock.log_time(NOW + HOUR + SECOND, up(3)).steps, []);
    }

    #[test]
    fn a_follower_that_keeps_up_sees_the_steps_of_its_leader() {
        let clock = LogClock::new(NOW, up(0), 1024);
        clock.follow(NOW + SECOND, NOW + SECOND, up(1));
        clock.follow(NOW + HOUR, NOW + 2 * SECOND, up(2));
        let steps = clock.log_time(NOW + HOUR, up(2)).steps;
        assert_eq!(steps, [ClockStep { from: NOW + 2 * SECOND, to: NOW + HOUR }]);
    }

    /// Returns a clock that stayed an hour ahead when the wall clock was set back.
    fn ahead() -> LogClock {
        let clock = LogClock::new(0, up(0), u32::MAX);
        clock.read(NOW + HOUR, up(0));
        clock.read(NOW, up(0));
        clock
    }

    #[test]
    fn a_follower_goes_back_to_its_leader_and_catching_up_is_not_a_step() {
        let (clock, wall) = (ahead(), NOW + 30 * SECOND);
        clock.align(NOW + HOUR + 5 * SECOND, Some(2), wall, up(30));
        assert_eq!(clock.followed(wall, up(30)), LogTime::steady(NOW + HOUR + 5 * SECOND));
        clock.follow(NOW + HOUR + 30 * SECOND, wall, up(30));
        assert_eq!(clock.followed(wall, up(30)), LogTime::steady(NOW + HOUR + 30 * SECOND));
    }

    #[test]
    fn a_late_entry_does_not_set_a_follower_behind_its_wall_clock() {
        let clock = LogClock::new(NOW, up(0), 1024);
        clock.align(NOW + SECOND, Some(2), NOW + HOUR, up(3600));
        assert_eq!(clock.followed(NOW + HOUR, up(3600)), LogTime::steady(NOW + HOUR));
    }

    #[test]
    fn a_late_entry_of_the_same_term_only_corrects_drift() {
        let (clock, wall) = (ahead(), NOW + 512 * SECOND);
        clock.align(NOW + HOUR, Some(2), NOW, up(0));
        clock.align(NOW + HOUR + SECOND, Some(2), wall, up(512));
        assert!((510.9..=511.0).contains(&seconds(clock.read(wall, up(512)), NOW + HOUR)));
    }

    #[test]
    fn a_follower_that_started_behind_sees_the_correction_unless_it_has_only_old_entries() {
        for (has_caught_up, steps) in [(true, 1), (false, 0)] {
            let clock = LogClock::new(NOW, up(0), 1024);
            if has_caught_up {
                clock.catch_up();
            }
            clock.align(NOW + 9 * SECOND, Some(2), NOW - HOUR, up(1));
            assert_eq!(clock.log_time(NOW + HOUR, up(2)).steps.len(), steps);
        }
    }

    #[test]
    fn going_back_undoes_a_step_that_the_leader_did_not_take() {
        let clock = LogClock::new(0, up(0), 1024);
        clock.read(NOW, up(0));
        clock.read(NOW + HOUR, up(0));
        clock.align(NOW, Some(2), NOW, up(0));
        assert_eq!(clock.followed(NOW, up(0)), LogTime::steady(NOW));
        clock.follow(NOW + HOUR, NOW, up(0));
        assert_eq!(clock.followed(NOW, up(0)).steps, [ClockStep { from: NOW, to: NOW + HOUR }]);
    }

    #[test]
    fn a_step_that_overtakes_log_time_is_recorded_however_little_it_adds() {
        for added in [SECOND / 2, 25 * SECOND] {
            let (clock, to) = (ahead(), NOW + HOUR + 30 * SECOND);
            clock.align(to - added, Some(2), NOW + 30 * SECOND, up(30));
            assert_eq!(clock.log_time(to, up(30)).steps, [ClockStep { from: to - added, to }]);
        }
    }

    #[test]
    fn wall_clock_step_is_a_deviation_from_elapsed_time() {
        let mut steps = WallSteps::default();
        assert_eq!(steps.observe(NOW, up(0)), 0);
        assert_eq!(steps.observe(NOW + 9 * SECOND, up(9)), 0, "also after the machine was suspended");
        assert_eq!(steps.observe(NOW + HOUR + 10 * SECOND, up(10)), 3_600_000);
        assert_eq!(steps.observe(NOW + 11 * SECOND, up(11)), -3_600_000);
    }
}
