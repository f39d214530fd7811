//! Log time on one replica: the time by which keys expire.
//!
//! The clock has the time of the last entry plus the uptime since, so it is never ahead of the leader's. A leader
//! advances it to the wall clock. The [`Phase`] decides whether that gap is elapsed time or a step, which goes into
//! the log and shortens no TTL. While it is ahead of the wall clock, log time runs slightly slower than real time.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;

use crate::cluster::program::RECORDED_STEPS;
use crate::planted::{Bug, planted};
use crate::runtime::{ntp64, unix_ms};
use crate::state::{ClockStep, Command, Horizon, Operation, Upkeep};

/// Minimum wall-clock offset that counts as a step, in NTP64; smaller offsets are drift. Replicating a log
/// entry takes less time than this.
const STEP: u64 = 1 << 32;
/// The same for a wall clock that overtakes log time, because a large step may end just ahead of it.
const OVERTAKING_STEP: u64 = STEP / 64;
/// Two log clocks drift apart by less than one part in this number.
const DRIFT: u32 = 512;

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
            clocks.push(before.saturating_sub(step.length_ms()));
        }
        clocks.reverse();
        clocks
    }

    /// Returns the horizon `lag_ms` milliseconds in the past.
    pub fn horizon(&self, lag_ms: u64) -> Horizon {
        Horizon { unix_ms: self.unix_ms.saturating_sub(lag_ms), steps: self.steps.clone() }
    }

    /// Returns the index of the clock by which a key expires, given its write time (NTP64) and deadline (Unix
    /// milliseconds).
    pub(crate) fn clock_of(&self, written: u64, deadline: u64) -> usize {
        self.steps.iter().take_while(|step| step.precedes(written, deadline)).count()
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

/// What a replica knows about log time and the wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    /// It applies entries from before its start. A gap is downtime.
    #[default]
    Replaying,
    /// It has caught up, but has seen no current time. A gap is downtime.
    Resuming,
    /// Log time agreed with the wall clock. A gap is a step, unless late entries explain it.
    Level,
    /// Log time was ahead of the wall clock, which can reach it only by a step.
    Ahead,
}

/// The clock of a replica. Times are NTP64.
#[derive(Debug)]
pub(crate) struct LogClock(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    phase: Phase,
    /// Log time at uptime `at`.
    time: u64,
    at: Duration,
    /// How far entries have set `time` back. Either they were late, or their leader had lost this time.
    lag: u64,
    /// The log time of the data.
    applied: u64,
    /// The term and the uptime of the last entry from another replica.
    followed: Option<(u64, Duration)>,
    /// The steps in the data, followed by those that only this replica knows.
    steps: Vec<ClockStep>,
    /// The end of the last step in the data.
    recorded: u64,
    /// The formats that all nodes read.
    formats: u32,
    /// While ahead of the wall clock, log time runs slower than real time by one part in this number.
    slower: u32,
}

impl LogClock {
    /// Creates a clock from the log time and the steps in the replica's data at startup.
    pub(crate) fn new(time: u64, steps: &[ClockStep], uptime: Duration, slower: u32) -> Self {
        let mut state = State { at: uptime, slower, ..State::default() };
        state.adopt(time, steps);
        LogClock(Mutex::new(state))
    }

    pub(crate) fn allow_formats(&self, formats: u32) {
        self.lock().formats = if planted(Bug::UnrecordedSteps) { 0 } else { formats };
    }

    /// Records that the replica has applied all entries that were written before it started.
    pub(crate) fn catch_up(&self) {
        let mut state = self.lock();
        if state.phase == Phase::Replaying {
            state.phase = Phase::Resuming;
        }
    }

    /// Adopts the time and the steps of the data after entries that this clock has stamped.
    pub(crate) fn confirm(&self, time: u64, steps: &[ClockStep]) {
        self.lock().adopt(time, steps);
    }

    /// Like [`LogClock::confirm`], after entries from the leader of a term, or a snapshot. Deadlines were computed from
    /// that time, so the clock goes back to it. Within a term it only corrects drift, because a larger difference means
    /// that the entries are late.
    pub(crate) fn follow(&self, time: u64, steps: &[ClockStep], term: Option<u64>, clocks: (u64, Duration)) {
        let state = &mut *self.lock();
        if time <= state.applied {
            return state.adopt(time, steps);
        }
        let wall = state.pass(clocks);
        // The steps of the leader replace those that this replica took but did not commit.
        let is_new = |step: &ClockStep| step.to > state.applied;
        let undone: u64 =
            state.steps.extract_if(.., |step| is_new(step)).map(|step| step.to - step.from).sum();
        let taken: u64 = steps.iter().filter(|step| is_new(step)).map(|step| step.to - step.from).sum();
        state.time = state.time.saturating_sub(undone).saturating_add(taken);
        if state.formats < RECORDED_STEPS {
            state.detect_step(time, wall);
        }
        let expected = state.time.saturating_add(state.lag);
        state.time = match state.followed {
            _ if planted(Bug::FollowerKeepsItsTime) => state.time,
            // A step may be a pause of the leader's clocks, which this clock has already counted.
            Some((known, at)) if Some(known) == term && taken == 0 => {
                state.time.saturating_sub(ntp64((state.at - at) / DRIFT))
            }
            _ => time,
        };
        state.followed = term.map(|term| (term, state.at));
        state.adopt(time, steps);
        state.phase = match state.phase {
            _ if time.abs_diff(wall) < STEP => Phase::Level,
            phase if phase != Phase::Replaying && time > wall => Phase::Ahead,
            phase => phase,
        };
        let limit = if state.phase == Phase::Ahead { u64::MAX } else { wall };
        state.lag = expected.min(limit).saturating_sub(state.time);
    }

    /// Returns the time of a leader. It is never behind `wall`, the reading of the authoritative wall clocks.
    pub(crate) fn read(&self, wall: u64, uptime: Duration) -> u64 {
        self.lead(wall, uptime).time
    }

    /// Like [`LogClock::read`], with the commands that must start a batch of that time.
    pub(crate) fn stamp(&self, wall: u64, uptime: Duration) -> (u64, Vec<Command>) {
        let state = self.lead(wall, uptime);
        let due =
            state.steps.iter().filter(|step| step.to > state.recorded && state.formats >= RECORDED_STEPS);
        let operations = due.map(|&ClockStep { from, to }| Operation::Upkeep(Upkeep::ClockStep { from, to }));
        (state.time, operations.map(|operation| Command { rid: None, operation }).collect())
    }

    /// Like [`LogClock::read`], with the steps, and the distance to the `local` wall clock.
    pub(crate) fn log_time(&self, wall: u64, local: u64, uptime: Duration) -> LogTime {
        let state = self.lead(wall, uptime);
        let ahead = Some(state.time.saturating_sub(wall.min(local))).filter(|ahead| *ahead >= STEP);
        LogTime {
            unix_ms: unix_ms(state.time),
            ahead_ms: ahead.map_or(0, unix_ms),
            steps: state.steps.clone(),
        }
    }

    /// Returns the probable time of the leader, and the steps.
    pub(crate) fn estimate(&self, clocks: (u64, Duration)) -> (u64, Vec<ClockStep>) {
        let mut state = self.lock();
        let wall = state.pass(clocks);
        let lag = if state.phase == Phase::Ahead { 0 } else { state.lag };
        (state.time + lag.min(wall.saturating_sub(state.time)), state.steps.clone())
    }

    fn lead(&self, wall: u64, uptime: Duration) -> MutexGuard<'_, State> {
        let mut state = self.lock();
        let wall = state.pass((wall, uptime));
        state.detect_step(wall, wall);
        state.phase = if state.time.saturating_sub(wall) < STEP { Phase::Level } else { Phase::Ahead };
        state.time = state.time.max(wall);
        state.lag = 0;
        state
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unpoisoned()
    }
}

impl State {
    /// Advances to the given uptime, unless another thread has passed a later one. Returns the wall clock at `at`.
    fn pass(&mut self, (wall, uptime): (u64, Duration)) -> u64 {
        let passed = uptime.saturating_sub(self.at);
        let is_ahead = self.time.saturating_add(ntp64(passed)) > wall;
        let advance_by = match is_ahead {
            true if planted(Bug::StandingLogTime) => Duration::ZERO,
            true => passed - passed / self.slower,
            false => passed,
        };
        self.time = self.time.saturating_add(ntp64(advance_by));
        self.at = self.at.max(uptime);
        wall.saturating_add(ntp64(self.at - uptime))
    }

    fn detect_step(&mut self, to: u64, wall: u64) {
        let least = match self.phase {
            Phase::Replaying | Phase::Resuming => return,
            Phase::Ahead if to.saturating_sub(wall) < STEP => OVERTAKING_STEP,
            Phase::Ahead | Phase::Level => self.lag.saturating_add(STEP),
        };
        if to.saturating_sub(self.time) >= least {
            ClockStep { from: self.time, to }.append_to(&mut self.steps);
        }
    }

    fn adopt(&mut self, time: u64, steps: &[ClockStep]) {
        self.applied = time;
        self.time = self.time.max(time);
        if let Some(last) = steps.last().filter(|last| last.to != self.recorded) {
            self.recorded = last.to;
            for own in std::mem::replace(&mut self.steps, steps.to_vec()) {
                own.append_to(&mut self.steps);
            }
        }
    }
}

#[cfg(test)]
mod tests;
