//! The status of a replica, kept up to date from openraft's metrics.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{Either, select};
use odgm_storage::unpoisoned::Unpoisoned;
use openraft::{RaftMetrics, ServerState};
use openraft_rt::watch::RecvError;
use openraft_rt::{Instant, WatchReceiver};
use tokio::sync::watch;

use super::election_clock::ElectionClock;
use super::hibernation::Hibernation;
use super::options::RaftShardOptions;
use super::quarantine::Quarantine;
use super::state_machine::Raft;
use super::types::{Types, position};
use crate::object::{NodeId, ReplicaId};
use crate::planted::{Bug, planted};
use crate::replication::{Role, ShardStatus};
use crate::runtime::Runtime;

/// Minimum interval between status updates.
const UPDATE_INTERVAL: Duration = Duration::from_millis(5);
/// Minimum interval while only positions change, as they do with every batch. Each update wakes all status
/// watchers.
const POSITIONS_INTERVAL: Duration = Duration::from_millis(50);

/// The time at which a replica last heard from its leader.
pub(crate) struct LeaderContact<R: Runtime>(Mutex<R::Instant>);

impl<R: Runtime> Default for LeaderContact<R> {
    fn default() -> Self {
        LeaderContact(Mutex::new(R::Instant::now()))
    }
}

impl<R: Runtime> LeaderContact<R> {
    /// Records the arrival of an append or heartbeat.
    pub(crate) fn note(&self) {
        *self.0.lock().unpoisoned() = R::Instant::now();
    }

    fn silence(&self) -> Duration {
        self.0.lock().unpoisoned().elapsed()
    }
}

/// Publishes status changes until openraft stops. A follower that has not heard from its leader for a while,
/// or a leader without a quorum, is reported as leaderless, although openraft still names the last leader.
/// The replica does not campaign before `votes_from`.
pub(crate) async fn publish<R: Runtime>(
    raft: Raft<R>,
    contact: Arc<LeaderContact<R>>,
    clock: Arc<ElectionClock<R>>,
    hibernation: Arc<Hibernation<R>>,
    options: RaftShardOptions,
    votes_from: Option<R::Instant>,
    (status, quarantine): (watch::Sender<ShardStatus>, Arc<Quarantine>),
) {
    let (mut metrics, mut roles) = (raft.metrics(), raft.server_metrics());
    let leaderless_timeout = options.leaderless_timeout();
    loop {
        drop(roles.borrow_and_update());
        let (mut next, acknowledged, alone, votes) = {
            let metrics = metrics.borrow_and_update();
            hibernation.check_vote(&metrics.vote);
            let votes = matches!(metrics.state, ServerState::Follower | ServerState::Candidate);
            (
                status_of(&*metrics),
                metrics.last_quorum_acked.map(|at| at.elapsed()),
                leads_alone(&metrics),
                votes,
            )
        };
        let stopped = next.role == Role::Stopped;
        let silence = match next.role {
            // During hibernation only the nodes exchange pulses.
            _ if hibernation.is_asleep() => None,
            Role::Following => Some(contact.silence().min(hibernation.awake_for())),
            // A single voter is its own quorum.
            Role::Serving if next.voters.len() > 1 => {
                acknowledged.map(|silence| silence.min(hibernation.awake_for()))
            }
            Role::Serving | Role::Leaderless | Role::Stopped => None,
        };
        let check_after = silence.map(|silence| {
            let left = leaderless_timeout.saturating_sub(silence);
            if left.is_zero() {
                (next.role, next.serving) = (Role::Leaderless, None);
            }
            // Keep checking, so that the status recovers soon after the leader is heard again.
            left.max(leaderless_timeout / 4)
        });
        // Minimum time for which this replica will not campaign.
        let follows = next.role == Role::Following && !hibernation.is_asleep();
        let trusts = follows.then(|| options.election_min.saturating_sub(contact.silence()));
        let delayed = votes_from.map(|start| start.saturating_duration_since(R::Instant::now()));
        let calm = trusts.max(delayed).filter(|left| votes && !left.is_zero());
        clock.set_idle(alone || calm.is_some());
        clock.set_seeking(
            next.role == Role::Leaderless && votes && calm.is_none() && !hibernation.is_asleep(),
        );
        let check_after = check_after.into_iter().chain(calm).min();
        let is_steady = matches!(next.role, Role::Serving | Role::Following) && next.applied.is_some();
        quarantine.restrict(&mut next);
        status.send_if_modified(|present| {
            let changed = *present != next;
            if changed {
                *present = next;
            }
            changed
        });
        let reported = async {
            metrics.changed().await?;
            if is_steady {
                // If openraft has stopped, its last metrics contain the reason.
                let _ = R::timeout(POSITIONS_INTERVAL, roles.changed()).await;
            }
            Ok::<_, RecvError>(())
        };
        let changed = async {
            let (metrics, changed) =
                (std::pin::pin!(reported), std::pin::pin!(hibernation.changed.notified()));
            match select(metrics, changed).await {
                Either::Left((changed, _)) => changed,
                Either::Right(_) => Ok(()),
            }
        };
        let changed = match check_after {
            Some(pause) => R::timeout(pause, changed).await.unwrap_or(Ok(())),
            None => changed.await,
        };
        if stopped || changed.is_err() {
            break;
        }
        R::sleep(UPDATE_INTERVAL).await;
    }
    clock.set_seeking(false);
    status.send_if_modified(|present| {
        let changed = present.role != Role::Stopped;
        present.role = Role::Stopped;
        present.serving = None;
        changed
    });
}

/// Returns whether the replica is the leader and the only member of its group.
fn leads_alone<R: Runtime>(metrics: &RaftMetrics<Types<R>>) -> bool {
    let mut members = metrics.membership_config.membership().nodes();
    metrics.state == ServerState::Leader && members.all(|(member, _)| *member == metrics.id)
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
        learners: membership.learner_ids().map(named).collect(),
        applied,
        last_log_index: metrics.last_log_index,
        purged_log_index: metrics.purged.map(|id| id.index),
        snapshot_index: metrics.snapshot.map(|id| id.index),
        failure,
    }
}
