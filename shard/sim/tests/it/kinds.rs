//! Seeded simulations of clusters with divergent and single-copy shards.

use odgm_shard_server::cluster::Replication;
use odgm_shard_sim::{Kind, Plan, Totals, Workload, run};

/// The faults that these replication kinds can encounter. Each must have been injected.
const FAULTS: [Kind; 13] = [
    Kind::Latency,
    Kind::Loss,
    Kind::Duplication,
    Kind::Reordering,
    Kind::Partition,
    Kind::AsymmetricPartition,
    Kind::PartialPartition,
    Kind::PowerLoss,
    Kind::Kill,
    Kind::KillAll,
    Kind::Pause,
    Kind::ClockJump,
    Kind::ClockDrift,
];

fn run_all(kind: Replication, seeds: u64) -> Totals {
    let mut totals = Totals::default();
    for seed in 1..=seeds {
        let report = run(&Plan::of_kind(kind, seed), false);
        if let Some(violation) = &report.violation {
            eprintln!("odgm-sim --kind {kind:?} --seed {seed}: {violation}");
        }
        totals.add(&report);
    }
    eprintln!("{kind:?}: {totals}");
    assert_eq!(totals.failures, [], "{kind:?}");
    assert!(totals.commits > 10 * seeds, "{kind:?}: the clients changed next to nothing");
    assert_eq!(totals.weak_invariants(), [""; 0], "too rarely in force");
    totals
}

#[test]
fn mst_replicas_converge_to_the_last_writes() {
    let totals = run_all(Replication::Mst, 40);
    let silent: Vec<_> = FAULTS.into_iter().filter(|kind| !totals.fired.contains_key(kind)).collect();
    assert_eq!(silent, [], "kinds of faults that never struck");
}

#[test]
fn eventual_replicas_converge_to_the_last_writes() {
    run_all(Replication::Eventual, 20);
}

#[test]
fn a_single_copy_keeps_acknowledged_writes_and_is_linearizable() {
    run_all(Replication::None, 20);
}

#[test]
fn a_single_copy_keeps_locks_queues_and_merges() {
    for seed in 1..=12 {
        let plan = Plan { workload: Workload::Coordination, ..Plan::of_kind(Replication::None, seed) };
        assert_eq!(run(&plan, false).violation, None, "seed {seed}");
    }
}

#[test]
fn the_same_seed_gives_the_same_run_for_non_raft_kinds() {
    for kind in [Replication::Mst, Replication::Eventual, Replication::None] {
        let plan = Plan::of_kind(kind, 5);
        let (first, second) = (run(&plan, false), run(&plan, true));
        assert_eq!((first.trace_hash, first.steps), (second.trace_hash, second.steps), "{kind:?}");
    }
}
