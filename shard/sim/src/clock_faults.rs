//! How much earlier than in true time a deadline may pass, given the clock faults of a run so far.
//!
//! The bounds are those of docs/reference/edge-cases.md, Clocks and expiry.

use std::collections::BTreeSet;
use std::time::Duration;

use super::fault_kind::Kind;
use super::plan::Plan;
use super::world;

/// Deadlines are whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(1);
/// A smaller step, or a smaller difference between the clocks of two leaders, counts as elapsed time.
const UNNOTICED_STEP: Duration = Duration::from_secs(1);

/// The faults that have affected the clocks.
#[derive(Debug, Default)]
pub(crate) struct ClockFaults {
    drifts: bool,
    /// Whether a leader's uptime may stop during a pause, which then looks like a forward step.
    pauses: bool,
    has_stepped: bool,
    has_restarted: bool,
    /// The node and group of each replica that has started.
    started: BTreeSet<(u64, u64)>,
}

impl ClockFaults {
    pub(super) fn of(plan: &Plan) -> Self {
        let pauses = plan.faults.contains(&Kind::Suspend) && plan.suspend_stops_uptime();
        ClockFaults { drifts: plan.faults.contains(&Kind::ClockDrift), pauses, ..ClockFaults::default() }
    }

    pub(super) fn started(&mut self, node: u64, group: u64) {
        self.has_restarted |= !self.started.insert((node, group));
    }

    pub(super) fn stepped(&mut self) {
        self.has_stepped = true;
    }

    /// Returns how early a key may expire now, or `None` if there is no bound: a restarted node cannot tell a step
    /// from elapsed time.
    pub(super) fn early_expiry(&self) -> Option<Duration> {
        // Two clocks drift apart by up to a tenth of the time since the start.
        let drift = if self.drifts { world::now() / 10 } else { Duration::ZERO };
        let step = if self.has_stepped { UNNOTICED_STEP } else { Duration::ZERO };
        (!(self.has_stepped && self.has_restarted)).then_some(ROUNDING + drift + step)
    }

    /// Returns how early a waiter may lose its place now, or `None` if there is no bound: places ignore steps.
    pub(super) fn early_loss_of_place(&self) -> Option<Duration> {
        self.early_expiry().filter(|_| !self.has_stepped && !self.pauses)
    }
}
