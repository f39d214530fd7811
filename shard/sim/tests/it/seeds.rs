//! Seeded simulations of complete clusters.
//!
//! `ODGM_SIM_SEED` (the first seed), `ODGM_SIM_SEEDS` (the number of seeds) and `ODGM_SIM_BUG` (a planted bug
//! to search for) override the defaults. `ODGM_SIM_KINDS=Kill,Pause` skips seeds whose plan does not include
//! all of these faults.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use odgm_shard_server::planted::Bug;
use odgm_shard_sim::{Plan, Totals, Workload, run};

fn env(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Gives every fourth block of sixteen seeds to locks, queues and merges. A block has every kind of fault.
fn workload(seed: u64) -> Workload {
    if seed / 16 % 4 == 3 { Workload::Coordination } else { Workload::Values }
}

#[test]
fn every_invariant_holds_for_all_seeds() {
    let first = env("ODGM_SIM_SEED").unwrap_or(1);
    let count = env("ODGM_SIM_SEEDS").unwrap_or(128);
    let bug = std::env::var("ODGM_SIM_BUG").ok().map(|name| Bug::parse(&name).expect("a planted bug"));
    let kinds = std::env::var("ODGM_SIM_KINDS").unwrap_or_default();
    let (next, totals) = (AtomicU64::new(first), Mutex::new(Totals::default()));
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= first + count {
                return;
            }
            let plan = Plan { workload: workload(seed), ..Plan::of(seed, bug) };
            let has = |kind: &str| plan.faults.iter().any(|fault| format!("{fault:?}") == kind);
            if !kinds.split(',').filter(|kind| !kind.is_empty()).all(has) {
                continue;
            }
            let report = run(&plan, false);
            if let Some(violation) = &report.violation {
                let workload = format!("{:?}", plan.workload).to_lowercase();
                eprintln!("odgm-sim --workload {workload} --seed {seed}: {violation}");
            }
            let mut totals = totals.lock().unwrap();
            totals.add(&report);
            if bug.is_some() && !totals.failures.is_empty() {
                return;
            }
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    let totals = totals.into_inner().unwrap();
    eprintln!("{totals}");
    assert_eq!(totals.failures.is_empty(), bug.is_none(), "{} seeds failed", totals.failures.len());
    if bug.is_none() && kinds.is_empty() {
        assert_eq!(totals.weak_invariants(), [""; 0], "too rarely in force");
    }
    if count >= 200 && bug.is_none() && kinds.is_empty() {
        assert_eq!(totals.silent_kinds(), [], "kinds of faults that never struck");
        let used = totals.observations.values().filter(|count| **count > 100).count();
        assert_eq!(used, 3, "too few locks, items or merges: {:?}", totals.observations);
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for seed in [3, 4, 35, 50, 51] {
        let plan = Plan { workload: workload(seed), ..Plan::of(seed, None) };
        let (first, second) = (run(&plan, false), run(&plan, true));
        assert_eq!((first.trace_hash, first.steps), (second.trace_hash, second.steps), "seed {seed}");
    }
}
