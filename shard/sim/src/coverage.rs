//! How often each invariant was in force, and how often it must be, so that none can be switched off unnoticed.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::AddAssign;

use odgm_shard_server::cluster::Replication;

use super::plan::{Plan, Workload};

/// Fewer runs say too little about an invariant.
const LEAST_RUNS: u64 = 16;
/// The greatest share of the cases of an invariant that may be exempt, in percent.
const MOST_EXEMPT: u64 = 25;

/// The coverage of each invariant, by name.
pub(crate) type Coverages = BTreeMap<&'static str, Coverage>;

/// The coverage of one invariant.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Coverage {
    /// The runs whose kind and workload the invariant concerns.
    pub(crate) runs: u64,
    /// Those in which it judged a case without an exemption.
    pub(crate) in_force: u64,
    /// The sum of [`minimum`] over the runs.
    required: u64,
    pub(crate) cases: u64,
    /// The cases that an exception of the manual covered, wholly or in part.
    pub(crate) exempt: u64,
}

impl Coverage {
    /// Completes the cases of one run. Returns `None` if the invariant does not concern the plan.
    pub(crate) fn of_run(self, invariant: &str, plan: &Plan) -> Option<Self> {
        let in_force = u64::from(self.cases > self.exempt);
        Some(Coverage { runs: 1, in_force, required: minimum(invariant, plan)?, ..self })
    }

    pub(crate) fn required_runs(&self) -> u64 {
        self.required / 100
    }

    pub(crate) fn is_too_low(&self) -> bool {
        self.runs >= LEAST_RUNS
            && (self.in_force < self.required_runs() || self.exempt * 100 > self.cases * MOST_EXEMPT)
    }
}

impl AddAssign for Coverage {
    fn add_assign(&mut self, other: Self) {
        self.runs += other.runs;
        self.in_force += other.in_force;
        self.required += other.required;
        self.cases += other.cases;
        self.exempt += other.exempt;
    }
}

/// Counts the cases of the invariant that the oracle is running.
#[derive(Debug, Default)]
pub(crate) struct Counter(Cell<(u64, u64)>);

impl Counter {
    pub(crate) fn check(&self) {
        self.check_unless(false);
    }

    pub(crate) fn check_if(&self, is_case: bool) {
        if is_case {
            self.check();
        }
    }

    /// Counts a case that an exception of the manual may cover.
    pub(crate) fn check_unless(&self, is_exempt: bool) {
        self.0.update(|(cases, exempt)| (cases + 1, exempt + u64::from(is_exempt)));
    }

    pub(crate) fn take(&self) -> Coverage {
        let (cases, exempt) = self.0.take();
        Coverage { cases, exempt, ..Coverage::default() }
    }
}

/// Returns the percentage of the runs of this kind and workload in which an invariant must be in force.
fn minimum(invariant: &str, plan: &Plan) -> Option<u64> {
    let is_raft = plan.kind == Replication::Raft;
    let diverges = matches!(plan.kind, Replication::Mst | Replication::Eventual);
    let has_values = plan.workload == Workload::Values;
    let (applies, percent) = match invariant {
        "votes" | "election safety" | "durable votes" | "log matching" | "state machine safety" => {
            (is_raft, 90)
        }
        "committed stays" | "durable on a quorum" | "read barrier" => (is_raft, 90),
        "leader completeness" | "durable stays" | "purge bound" => (is_raft, 40),
        "leader append-only" => (is_raft, 5),
        "revisions" | "events" => (!diverges, 90),
        "exactly once" | "acknowledged is kept" | "linearizability" => (has_values && !diverges, 80),
        "local reads" => (has_values && !diverges, 60),
        "order of a replica" | "last writer" => (diverges, 90),
        "availability" => (has_values, 90),
        "time to live" => (has_values, 10),
        "a majority serves" => (has_values && plan.nodes >= 3, 20),
        "lossless transfer" | "the newest write wins" => (has_values && is_raft, 10),
        "one holder" | "tokens grow" | "leases" | "no merged field lost" => (!has_values, 50),
        "first come, first served" => (!has_values, 40),
        "claims" | "attempts" | "finished once" | "no item lost" => (!has_values, 15),
        _ => (true, 90),
    };
    applies.then_some(percent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invariant_without_cases_or_with_many_exempt_ones_is_reported() {
        let plan = Plan { workload: Workload::Coordination, ..Plan::of(1, None) };
        for (cases, exempt, is_too_low) in [(4, 1, false), (4, 2, true), (0, 0, true)] {
            let run = Coverage { cases, exempt, ..Coverage::default() }.of_run("leases", &plan).unwrap();
            let mut total = Coverage::default();
            (0..LEAST_RUNS).for_each(|_| total += run);
            assert_eq!(total.is_too_low(), is_too_low);
        }
    }
}
