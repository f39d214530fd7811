//! The search for a planted bug, within a fixed number of seeds.

use odgm_shard_server::planted::Bug;
use odgm_shard_sim::{Plan, Scenario, run_with};

/// Every bug is found within this many seeds of its test. One that becomes rarer needs better faults or a scenario.
const SEEDS: usize = 200;

/// Asserts that the bug violates one of the invariants in one of the first [`SEEDS`] plans, which passes without the
/// bug. The seed `hint`, which found the bug last, only saves time: it runs first if it is among them.
#[track_caller]
pub(crate) fn search(
    bug: Bug,
    plans: impl Iterator<Item = Plan>,
    hint: u64,
    scenario: Option<Scenario>,
    any_of: &[&str],
) {
    let mut plans: Vec<_> = (1..).zip(plans.take(SEEDS)).collect();
    plans.sort_by_key(|(_, plan)| plan.seed != hint);
    let found = plans.iter().find(|(_, plan)| {
        let violation = run_with(&Plan { bug: Some(bug), ..plan.clone() }, scenario, false).violation;
        violation.is_some_and(|found| any_of.contains(&found.invariant))
    });
    let (place, plan) = found.unwrap_or_else(|| panic!("{bug:?} is not found within {} seeds", plans.len()));
    eprintln!("{bug:?}: hint {hint}, found by seed {}, which is {place} of {}", plan.seed, plans.len());
    assert_eq!(run_with(plan, scenario, false).violation, None, "seed {} without the bug", plan.seed);
}

#[test]
fn every_planted_bug_has_a_test() {
    let tests = concat!(include_str!("planted.rs"), include_str!("regressions.rs"));
    let untested: Vec<_> =
        Bug::ALL.into_iter().filter(|bug| !tests.contains(&format!("Bug::{bug:?},"))).collect();
    assert_eq!(untested, []);
}
