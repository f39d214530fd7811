//! The steps of log time, and their effect on deadlines.

use serde::{Deserialize, Serialize};

/// A forward jump of log time without elapsed real time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockStep {
    /// Log time before the step, NTP64.
    pub from: u64,
    /// Log time after the step, NTP64.
    pub to: u64,
}

/// Number of steps that are remembered. Changing it requires a new format.
const STEPS: usize = 16;

impl ClockStep {
    /// Returns the length of the step.
    pub fn length_ms(&self) -> u64 {
        unix_ms(self.to.saturating_sub(self.from))
    }

    /// Returns whether a deadline was set after this step, given the commit time of its key. Before format 7, an
    /// increment keeps the deadline of an earlier write.
    /// A commit time can be slightly ahead of log time, hence the midpoint.
    pub fn precedes(&self, written: u64, deadline: u64) -> bool {
        written > self.from.midpoint(self.to) && deadline > unix_ms(self.to)
    }

    /// Appends this step unless it is already covered, and forgets the oldest of too many.
    pub fn append_to(self, steps: &mut Vec<Self>) {
        if steps.last().is_none_or(|last| last.to <= self.from) {
            steps.push(self);
            steps.drain(..steps.len().saturating_sub(STEPS));
        }
    }
}

/// Converts a stored deadline to the clock after all `steps`, given the commit time of its key.
pub fn deadline_after(steps: &[ClockStep], written: u64, deadline: u64) -> u64 {
    let later = steps.iter().skip_while(|step| step.precedes(written, deadline));
    later.map(ClockStep::length_ms).fold(deadline, u64::saturating_add)
}

/// Converts an NTP64 time to Unix milliseconds.
pub fn unix_ms(time: u64) -> u64 {
    ((u128::from(time) * 1000) >> 32) as u64
}
