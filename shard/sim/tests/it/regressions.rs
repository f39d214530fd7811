//! Seeds that once violated an invariant. Each test describes the failure.

use odgm_shard_server::cluster::Replication;
use odgm_shard_sim::{Plan, run};

#[track_caller]
fn holds(seed: u64) {
    let violation = run(&Plan::of(seed, None), false).violation;
    assert_eq!(violation, None, "seed {seed}");
}

/// The leader's clock jumped two minutes ahead and log time followed, so the replies remembered by request id
/// were discarded while their clients were still retrying.
#[test]
fn a_wall_clock_jump_does_not_let_a_command_run_twice() {
    holds(4);
    holds(6);
}

/// A process exited after a failed sync. The next process read data from the page cache that was not on disk,
/// synced it with no effect, acknowledged later writes, and lost the data in a power failure.
#[test]
fn data_left_in_the_page_cache_by_a_failed_sync_is_rewritten_at_the_next_start() {
    holds(26);
    holds(60);
}

/// The clocks of a majority agreed on a wrong time for a while. When that ended, log time stepped a minute
/// ahead, and commands that were retried across the step ran twice.
#[test]
fn a_forward_step_of_log_time_does_not_let_a_command_run_twice() {
    for seed in [458, 504, 1413, 2886, 3958, 4739, 5041, 5617, 5757, 6434] {
        holds(seed);
    }
}

/// A leader that had no clock reading from another node stamped the first command of its group with 1970. The
/// event was too old to be retained, and a ttl would have expired immediately.
#[test]
fn the_first_command_of_a_group_has_a_valid_timestamp() {
    holds(1663);
}

/// One leader offered a follower the same snapshot in two terms. The installation failed in the first term
/// but was treated as complete in the second, so the leader kept sending the entries after the snapshot
/// forever.
#[test]
fn a_snapshot_offered_in_two_terms_is_installed() {
    holds(6486);
}

/// A replica that reconnected to another replica requested an exchange, and the request was lost unnoticed.
/// Without another reconnection, the replicas stayed divergent.
#[test]
fn reconnected_replicas_synchronize_even_if_the_first_message_is_lost() {
    for seed in [131, 558, 1568, 1717, 9293] {
        let violation = run(&Plan::of_kind(Replication::Eventual, seed), false).violation;
        assert_eq!(violation, None, "seed {seed}");
    }
}

/// A deletion was lost on a link whose failure went undetected. The object was never written again, and the
/// replicas, which appeared connected throughout, never compared their state.
#[test]
fn a_change_lost_between_connected_replicas_is_detected_once_they_are_idle() {
    for seed in [1421, 1761] {
        let violation = run(&Plan::of_kind(Replication::Eventual, seed), false).violation;
        assert_eq!(violation, None, "seed {seed}");
    }
}

/// Before installing a snapshot, a former leader dropped an entry that the other replicas had committed
/// without it. The invariant mistook that for data loss.
#[test]
fn a_snapshot_replaces_a_conflicting_log() {
    holds(5455);
}

/// The network timestamped pulses with its own clock. On nodes with slow clocks the pulses appeared to come
/// from the future, so a lost leader never timed out.
#[test]
fn hibernating_replicas_with_slow_clocks_detect_the_loss_of_their_leader() {
    holds(1275);
}

/// A restored follower was sent a snapshot, while the leader's append stream kept reading entries that had been
/// purged since. The follower never received the entries after the snapshot.
#[test]
fn a_restored_follower_catches_up_after_its_snapshot() {
    holds(3482);
}
