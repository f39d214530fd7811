//! Bugs that the product once had. Each is planted again, and must be found by the faults or the scenario that expose
//! it. The same run must pass without it.

use std::time::Duration;

use odgm_shard_server::cluster::Replication::{self, Eventual, Mst, Raft};
use odgm_shard_server::planted::Bug;
use odgm_shard_sim::{Kind, Plan, Scenario, run_with};

use crate::search::search;

#[track_caller]
fn finds(bug: Bug, kind: Replication, faults: &[Kind], hint: u64, invariant: &str) {
    search(bug, plans(kind, faults), hint, None, &[invariant]);
}

fn plans(kind: Replication, faults: &[Kind]) -> impl Iterator<Item = Plan> {
    (1..).map(move |seed| Plan { faults: faults.to_vec(), ..Plan::of_kind(kind, seed) })
}

#[track_caller]
fn scripted(bug: Bug, kind: Replication, scenario: Scenario, invariant: &str) {
    let plans = (1..=10).map(|seed| Plan {
        faults: vec![Kind::Latency],
        nodes: 3,
        shards: 1,
        ..Plan::of_kind(kind, seed)
    });
    search(bug, plans, 1, Some(scenario), &[invariant]);
}

#[test]
fn a_transfer_with_a_lost_reply_runs_no_request_twice() {
    scripted(Bug::ReopenAfterHandover, Raft, Scenario::LossAtEachStepOfATransfer, "exactly once");
}

#[test]
fn a_leader_that_stops_during_a_transfer_has_no_request_run_twice() {
    scripted(Bug::EmptyListAfterStop, Raft, Scenario::RepairDuringATransfer, "exactly once");
}

#[test]
fn a_transfer_loses_no_put_on_a_slow_link() {
    finds(Bug::CloseBeforeRoundTrip, Raft, &[Kind::SlowTransfer], 5, "lossless transfer");
}

#[test]
fn a_rolling_restart_of_divergent_replicas_loses_no_put() {
    for kind in [Mst, Eventual] {
        scripted(Bug::ResignAtOnce, kind, Scenario::RollingRestart, "lossless transfer");
        for seed in 2..40 {
            let plan = Plan {
                faults: vec![Kind::Latency],
                nodes: 2 + seed % 2,
                shards: 1,
                ..Plan::of_kind(kind, seed)
            };
            assert_eq!(run_with(&plan, Some(Scenario::RollingRestart), false).violation, None, "seed {seed}");
        }
    }
}

#[test]
fn a_node_with_a_hung_disk_loses_its_partitions() {
    finds(Bug::IgnoreHungDisk, Raft, &[Kind::Lasting], 22, "a majority serves");
    finds(Bug::IgnoreHungDisk, Mst, &[Kind::Lasting], 2, "a majority serves");
}

#[test]
fn a_frozen_node_that_resumes_undoes_no_later_write() {
    for stays_connected in [false, true] {
        scripted(Bug::IgnorePause, Mst, Scenario::NodeResumes { stays_connected }, "progress");
    }
}

#[test]
fn a_disk_that_resumes_undoes_no_later_write() {
    scripted(Bug::RunSupersededCommands, Mst, Scenario::DiskResumes, "progress");
}

#[test]
fn a_damaged_replica_is_rebuilt() {
    finds(Bug::LeaveDamagedReplica, Raft, &[Kind::Lasting], 12, "progress");
}

#[test]
fn a_client_leaves_a_node_that_cannot_serve_it() {
    finds(Bug::StayOnBadNode, Raft, &[Kind::Lasting], 1, "a majority serves");
}

#[test]
fn a_step_of_log_time_does_not_let_a_command_run_twice() {
    finds(
        Bug::RidWindowInLogTime,
        Raft,
        &[Kind::ClockJump, Kind::Latency, Kind::Kill, Kind::Partition],
        142,
        "exactly once",
    );
}

#[test]
fn a_restored_follower_catches_up_after_its_snapshot() {
    let faults = [Kind::RestoredVolume, Kind::Reordering];
    // The race needs a purge while a stream is being restarted, so both are frequent.
    let plans = plans(Raft, &faults).map(|mut plan| {
        (plan.raft.snapshot_entries, plan.raft.keep_entries) = (2, 1);
        Plan { pace: Duration::from_millis(80), ..plan }
    });
    let invariants = ["no failure without a fault", "convergence"];
    search(Bug::AppendAcrossPurge, plans, 6, None, &invariants);
}

#[test]
fn a_change_lost_between_connected_replicas_is_detected_once_they_are_idle() {
    scripted(
        Bug::TrustSentChanges,
        Eventual,
        Scenario::LossAfterTheLastWrite(Duration::from_millis(50)),
        "convergence",
    );
}

#[test]
fn replicas_synchronize_even_if_their_first_exchange_is_lost() {
    scripted(
        Bug::ForgetFailedExchange,
        Eventual,
        Scenario::LossAfterTheLastWrite(Duration::from_secs(3)),
        "convergence",
    );
}

#[test]
fn the_writes_of_a_rebuilt_replica_reach_the_others_although_its_clock_is_behind() {
    scripted(Bug::ForgetPromise, Mst, Scenario::RebuildWithAnEarlyClock, "convergence");
}

#[test]
fn a_rebuilt_replica_asks_again_for_its_promise() {
    let plans = (1..).map(|seed| Plan {
        faults: vec![Kind::Latency],
        nodes: 2,
        shards: 1,
        ..Plan::of_kind(Mst, seed)
    });
    search(Bug::RecallOnce, plans, 2, Some(Scenario::LossyRebuildWithAnEarlyClock), &["convergence"]);
}

#[test]
fn inherited_entries_reach_all_replicas() {
    scripted(Bug::KeepInheritance, Eventual, Scenario::RebuildAfterAnUnsentWrite, "convergence");
}

#[test]
fn a_sample_undoes_no_later_command() {
    finds(Bug::CommandOvertakesSample, Raft, &[Kind::SlowTransfer], 2, "the newest write wins");
}

#[test]
fn a_sample_that_a_command_overtakes_in_a_paused_node_or_on_a_slow_link_is_reported() {
    for (bug, scenario) in [
        (Bug::IgnoreStalls, Scenario::SampleInAFrozenNode),
        (Bug::IgnoreLateTicks, Scenario::SampleOnASlowLink),
    ] {
        for kind in [Raft, Mst] {
            let plans = plans(kind, &[Kind::SlowTransfer]).map(|plan| Plan { nodes: 3, shards: 1, ..plan });
            search(bug, plans, 1, Some(scenario), &["the newest write wins"]);
        }
    }
}

#[test]
fn a_divergent_replica_reports_the_samples_that_may_undo_a_command_after_a_crash_or_a_split() {
    for (kind, [crash, split, pause]) in [(Mst, [25, 4, 2]), (Eventual, [42, 2, 22])] {
        let all = [Kind::SlowTransfer, Kind::Partition, Kind::AsymmetricPartition, Kind::Pause];
        for (bug, faults, hint) in [
            (Bug::TrustUnmarkedChanges, &all[..1], crash),
            (Bug::TrustUnmarkedChanges, &all[..3], split),
            (Bug::TrustLateStamps, &all[..], pause),
        ] {
            finds(bug, kind, faults, hint, "the newest write wins");
            for plan in plans(kind, faults).take(8) {
                assert_eq!(run_with(&plan, None, false).violation, None, "{kind:?}, seed {}", plan.seed);
            }
        }
    }
}

#[test]
fn a_divergent_replica_reports_a_late_stamp_although_messages_are_lost() {
    for kind in [Mst, Eventual] {
        let faults = [Kind::SlowTransfer, Kind::Pause, Kind::Loss];
        finds(Bug::TrustLateStamps, kind, &faults, 34, "the newest write wins");
    }
}

#[test]
fn a_sample_with_the_value_of_an_earlier_command_survives_an_election() {
    finds(Bug::SampleMatchesCommand, Raft, &[Kind::SlowTransfer], 19, "the newest write wins");
}

#[test]
fn a_sample_undoes_no_command_although_a_clock_is_ahead() {
    for (bug, scenario, hint) in [
        (Bug::SamplesByWallClock, Scenario::LateSampleWithAFastClock, 1),
        (Bug::SamplesByWallClock, Scenario::SnapshotWithAFastClock, 1),
        (Bug::FollowByStatus, Scenario::RestartWithAFastClock, 3),
    ] {
        let plans = (1..).map(|seed| Plan {
            faults: vec![Kind::SlowTransfer],
            nodes: 3,
            shards: 1,
            ..Plan::of(seed, None)
        });
        search(bug, plans, hint, Some(scenario), &["the newest write wins"]);
    }
}

#[test]
fn a_ttl_from_a_restarted_leader_lasts_under_the_next_one() {
    scripted(Bug::FollowerKeepsItsTime, Raft, Scenario::RestartAfterClocksWereSetBack, "progress");
    scripted(Bug::LeaderKeepsItsTime, Raft, Scenario::RestartWithAnEarlyClock, "progress");
}
