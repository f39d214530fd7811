//! Planted bugs are detected by randomly generated seeds, not by constructed scenarios.

use odgm_shard_server::cluster::Replication;
use odgm_shard_server::planted::Bug;
use odgm_shard_sim::{Kind, Plan, Workload};

use crate::search::search;

/// Searches the plans that the seeds generate. `seed` is the hint.
#[track_caller]
fn finds(bug: Bug, seed: u64, invariant: &str) {
    finds_in(Replication::Raft, bug, seed, invariant);
}

#[track_caller]
fn finds_in(kind: Replication, bug: Bug, seed: u64, invariant: &str) {
    finds_among(kind, bug, seed, invariant, |_| true);
}

/// Variant for a bug that only one kind of fault exposes: seeds without that fault are skipped.
#[track_caller]
fn finds_by(fault: Kind, bug: Bug, seed: u64) {
    finds_among(Replication::Raft, bug, seed, "read barrier", |plan| plan.faults.contains(&fault));
}

#[track_caller]
fn finds_among(kind: Replication, bug: Bug, seed: u64, invariant: &str, suits: impl Fn(&Plan) -> bool) {
    let plans = (1..).map(|seed| Plan::of_kind(kind, seed)).filter(suits);
    search(bug, plans, seed, None, &[invariant]);
}

/// Variant for a bug in locks, work queues or merges.
#[track_caller]
fn finds_in_coordination(bug: Bug, seed: u64, invariant: &str) {
    let plan = |seed| Plan { workload: Workload::Coordination, ..Plan::of(seed, None) };
    search(bug, (1..).map(plan), seed, None, &[invariant]);
}

#[test]
fn an_acknowledgement_before_the_fsync_is_detected() {
    finds(Bug::AcknowledgeBeforeFsync, 1, "durable on a quorum");
}

#[test]
fn a_vote_before_its_fsync_is_detected() {
    finds(Bug::VoteBeforeFsync, 2, "durable votes");
}

#[test]
fn a_snapshot_without_request_ids_is_detected() {
    finds(Bug::ForgetRequestIds, 2, "state machine safety");
}

#[test]
fn a_read_before_the_first_commit_of_the_term_is_detected() {
    finds(Bug::ReadBeforeCommit, 40, "read barrier");
}

#[test]
fn a_dropped_truncation_is_detected() {
    finds(Bug::DropTruncation, 3, "no failure without a fault");
}

#[test]
fn an_ignored_fsync_failure_is_detected() {
    finds(Bug::IgnoreFailedFsync, 22, "no failure without a fault");
}

#[test]
fn a_reused_replica_id_is_detected() {
    finds_among(Replication::Raft, Bug::ReuseReplicaId, 44, "leader completeness", |plan| {
        plan.faults.contains(&Kind::Rebuild)
    });
}

#[test]
fn a_forgotten_tombstone_is_detected() {
    finds_in(Replication::Mst, Bug::ForgetTombstone, 1, "convergence");
}

#[test]
fn a_skipped_unpublished_tail_is_detected() {
    finds(Bug::SkipUnpublishedTail, 1, "events");
}

#[test]
fn a_stalled_log_time_is_detected() {
    finds_among(Replication::Raft, Bug::StandingLogTime, 21, "time to live", |plan| {
        plan.faults.contains(&Kind::ClockSet)
    });
}

#[test]
fn trusting_a_restored_volume_is_detected() {
    let suits = |plan: &Plan| plan.faults.contains(&Kind::RestoredVolume);
    finds_among(Replication::Raft, Bug::TrustRestoredVolume, 226, "election safety", suits);
}

#[test]
fn a_voter_that_forgets_the_lease_it_granted_is_detected() {
    finds_by(Kind::MixedTiming, Bug::NoVoteDelay, 404);
}

#[test]
fn a_follower_that_breaks_its_promise_is_detected() {
    finds_by(Kind::LeaderCutOff, Bug::BreakPromise, 151);
}

#[test]
fn a_lease_measured_from_a_late_reply_is_detected() {
    finds_by(Kind::HeldAnswers, Bug::CreditLateAnswers, 56);
}

#[test]
fn a_lease_based_on_the_leaders_own_setting_is_detected() {
    finds_by(Kind::MixedTiming, Bug::LeaseByOwnSetting, 76);
}

#[test]
fn a_voter_that_forgets_the_longer_promise_of_its_earlier_setting_is_detected() {
    finds_by(Kind::MixedTiming, Bug::ForgetEarlierPromise, 212);
}

#[test]
fn a_lease_on_a_clock_that_stops_is_detected() {
    finds_by(Kind::Suspend, Bug::LeaseClockStops, 265);
}

#[test]
fn a_lock_that_is_taken_from_its_holder_is_detected() {
    finds_in_coordination(Bug::RegrantEndedLock, 5, "one holder");
}

#[test]
fn a_repeat_that_reports_an_old_lease_is_detected() {
    finds_in_coordination(Bug::RepeatFirstGrant, 2, "leases");
}

#[test]
fn a_token_that_does_not_grow_is_detected() {
    finds_in_coordination(Bug::TokenFromVersion, 1, "tokens grow");
}

#[test]
fn a_waiter_that_is_overtaken_is_detected() {
    finds_in_coordination(Bug::RepeatLosesPlace, 1, "first come, first served");
}

#[test]
fn an_item_that_is_claimed_twice_at_once_is_detected() {
    finds_in_coordination(Bug::ClaimStaysQueued, 1, "claims");
}

#[test]
fn an_item_that_is_finished_twice_is_detected() {
    finds_in_coordination(Bug::FinishAbsentItem, 17, "finished once");
}

#[test]
fn an_item_that_is_never_offered_again_is_detected() {
    finds_in_coordination(Bug::ForgetExpiredClaim, 1, "claims");
}

#[test]
fn a_merge_that_loses_a_field_is_detected() {
    finds_in_coordination(Bug::ShallowMerge, 1, "no merged field lost");
}

#[test]
fn a_second_valid_claim_is_detected() {
    finds_in_coordination(Bug::AcceptOldToken, 34, "claims");
}

#[test]
fn a_job_that_keeps_its_place_is_detected() {
    finds_in_coordination(Bug::UncountedDeliveries, 7, "claims");
}

#[test]
fn an_expiry_that_is_not_counted_is_detected() {
    finds_in_coordination(Bug::ExpiryIsNoAttempt, 1, "attempts");
}

#[test]
fn a_retry_without_a_delay_is_detected() {
    finds_in_coordination(Bug::RetryAtOnce, 2, "attempts");
}

#[test]
fn a_claim_that_its_retry_does_not_find_is_detected() {
    finds_in_coordination(Bug::ForgetLostClaim, 36, "attempts");
}

/// Searches with locks and queues, under these faults at random times.
#[track_caller]
fn finds_by_clocks(faults: &[Kind], bug: Bug, seed: u64, invariant: &str) {
    let plan =
        |seed| Plan { workload: Workload::Coordination, faults: faults.to_vec(), ..Plan::of(seed, None) };
    search(bug, (1..).map(plan), seed, None, &[invariant]);
}

#[test]
fn a_follower_that_stays_ahead_of_a_restarted_leader_is_detected() {
    finds_by_clocks(&[Kind::ClockSet, Kind::Kill, Kind::Transfer], Bug::FollowerKeepsItsTime, 7, "leases");
}

#[test]
fn a_clock_step_that_a_restart_forgets_is_detected() {
    finds_by_clocks(&[Kind::ClockSet, Kind::Kill, Kind::Transfer], Bug::UnrecordedSteps, 58, "leases");
}

#[test]
fn a_clock_step_that_costs_a_waiter_its_place_is_detected() {
    finds_by_clocks(&[Kind::ClockSet], Bug::PlacesIgnoreSteps, 12, "first come, first served");
}
