//! The status of a replica, kept up to date from openraft's metrics.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use odgm_shard_protocol::object::{NodeId, ReplicaId};
use openraft::{RaftMetrics, ServerState};
use openraft_rt::WatchReceiver;
use openraft_rt::watch::RecvError;
use tokio::sync::watch;

use super::election::liveness::Liveness;
use super::election::standing::Standing;
use super::heartbeats::rounds::Rounds;
use super::repair::quarantine::Quarantine;
use super::store::state_machine::Raft;
use super::types::{Types, position};
use crate::planted::{Bug, planted};
use crate::replication::{Role, ShardStatus};
use crate::runtime::Runtime;

/// Minimum interval between status updates.
const UPDATE_INTERVAL: Duration = Duration::from_millis(5);
/// Positions change with every entry, and each update wakes all status watchers. While nothing else changes, the
/// status is updated once in a round of this length.
pub(crate) const POSITIONS_ROUND: Duration = Duration::from_millis(75);

/// Publishes status changes until openraft stops, and switches openraft's timer. A follower that has not heard from
/// its leader for a while, or a leader without a quorum, is reported as leaderless, although openraft still names the
/// last leader.
pub(crate) async fn publish<R: Runtime>(
    raft: Raft<R>,
    liveness: Arc<Liveness<R>>,
    status: watch::Sender<ShardStatus>,
    quarantine: Arc<Quarantine>,
    rounds: Rounds<R>,
) {
    let (mut metrics, mut roles) = (raft.metrics(), raft.server_metrics());
    let mut was_stalled = false;
    loop {
        drop(roles.borrow_and_update());
        let (mut next, standing) = {
            let metrics = metrics.borrow_and_update();
            (status_of(&*metrics), liveness.observe(&metrics))
        };
        switch_elections(&raft, &liveness);
        let stopped = next.role == Role::Stopped;
        if !stopped && !standing.has_leader() {
            (next.role, next.serving) = (Role::Leaderless, None);
        }
        let is_steady = matches!(next.role, Role::Serving | Role::Following) && next.applied.is_some();
        quarantine.restrict(&mut next);
        status.send_if_modified(|present| {
            let is_stalled = standing == Standing::Stalled;
            let changed = std::mem::replace(&mut was_stalled, is_stalled) != is_stalled || *present != next;
            if changed {
                *present = next;
            }
            changed
        });
        // Returns whether only positions have changed.
        let reported = async {
            metrics.changed().await?;
            // If openraft has stopped, its last metrics contain the reason.
            Ok::<_, RecvError>(is_steady && R::timeout_at(rounds.next(), roles.changed()).await.is_err())
        };
        let changed =
            match select(std::pin::pin!(reported), std::pin::pin!(liveness.changed.notified())).await {
                Either::Left((changed, _)) => changed,
                Either::Right(_) => Ok(false),
            };
        match changed {
            Ok(true) if !stopped => {}
            Ok(false) if !stopped => R::sleep(UPDATE_INTERVAL).await,
            _ => break,
        }
    }
    liveness.stop();
    status.send_if_modified(|present| {
        let changed = present.role != Role::Stopped;
        present.role = Role::Stopped;
        present.serving = None;
        changed
    });
}

/// Passes the decision of [`Liveness`] to openraft. Nothing else enables or disables its elections.
pub(super) fn switch_elections<R: Runtime>(raft: &Raft<R>, liveness: &Liveness<R>) {
    liveness.with_elections(|elects| {
        // Each call of `elect` wakes openraft.
        if raft.runtime_config().is_elect_enabled() != elects {
            raft.runtime_config().elect(elects);
        }
    });
}

/// Returns a published status updated with the current log bounds.
pub(super) fn with_present_log<R: Runtime>(raft: &Raft<R>, published: ShardStatus) -> ShardStatus {
    let ShardStatus { last_log_index, purged_log_index, snapshot_index, .. } =
        status_of(&*raft.metrics().borrow_watched());
    ShardStatus { last_log_index, purged_log_index, snapshot_index, ..published }
}

fn status_of<R: Runtime>(metrics: &RaftMetrics<Types<R>>) -> ShardStatus {
    let membership = metrics.membership_config.membership();
    let node = |replica: &u64| membership.get_node(replica).map(|member| NodeId(member.node));
    let named = |replica: u64| (ReplicaId(replica), node(&replica).unwrap_or_default());
    let applied = metrics.last_applied.as_ref().map(position);
    // A leader serves once it has applied an entry of its own term, because all earlier acknowledged entries
    // are then applied.
    let settled = applied.is_some_and(|at| at.term == metrics.current_term) || planted(Bug::ReadBeforeCommit);
    let serves = metrics.state == ServerState::Leader && settled;
    let role = match (&metrics.running_state, metrics.state, metrics.current_leader) {
        (Err(_), ..) | (_, ServerState::Shutdown, _) => Role::Stopped,
        (_, ServerState::Leader, _) if serves => Role::Serving,
        (_, _, Some(leader)) if leader != metrics.id => Role::Following,
        _ => Role::Leaderless,
    };
    let serving = match role {
        Role::Serving => node(&metrics.id),
        Role::Following => metrics.current_leader.and_then(|leader| node(&leader)),
        Role::Leaderless | Role::Stopped => None,
    };
    let failure = match &metrics.running_state {
        Err(openraft::errors::Fatal::Stopped) | Ok(()) => None,
        Err(fatal) => Some(fatal.to_string()),
    };
    ShardStatus {
        role,
        serving,
        term: metrics.current_term,
        voters: membership.voter_ids().map(named).collect(),
        learners: membership.non_write_voter_ids().map(named).collect(),
        applied,
        last_log_index: metrics.last_log_index,
        purged_log_index: metrics.purged.map(|id| id.index),
        snapshot_index: metrics.snapshot.map(|id| id.index),
        failure,
    }
}
