//! The state that decides when a replica sends heartbeats, campaigns and votes.
//!
//! openraft's election timer runs only while the replica campaigns or transfers its leadership. At all other
//! times, the [node heartbeats](crate::replication::raft::heartbeats::node) keep the group together and evaluate its [`Standing`]. Nothing here
//! calls openraft: the replica's tasks wait for [`Liveness::changed`] and [`Liveness::heartbeat_due`].

mod follower;
mod leader;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use odgm_shard_protocol::object::GroupId;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::{Links, PeerId};
use openraft::{RaftMetrics, ServerState};
use openraft_rt::Instant;
use tokio::sync::Notify;

use super::promise::Promise;
use super::standing::{Facts, Standing};
use super::turns::{Elections, Prospect};
use crate::replication::raft::heartbeats::clocks::VoterClocks;
use crate::replication::raft::heartbeats::lease::Acknowledgements;
use crate::replication::raft::options::RaftShardOptions;
use crate::replication::raft::repair::incomplete::{Part, Recovery};
use crate::replication::raft::types::{StoredMembership, Types};
use crate::runtime::Runtime;

/// The liveness of one replica.
pub(crate) struct Liveness<R: Runtime> {
    pub(crate) group: GroupId,
    pub(crate) replica: u64,
    pub(crate) options: RaftShardOptions,
    pub(crate) links: Arc<Links>,
    pub(crate) acknowledgements: Acknowledgements<R>,
    pub(crate) clocks: Arc<VoterClocks<R>>,
    /// Notified when the standing or the turn has changed.
    pub(crate) changed: Notify,
    /// Notified when the leader has a message to send to a follower.
    pub(crate) heartbeat_due: Notify,
    elections: Arc<Elections<R>>,
    /// Set once openraft has started.
    recovery: OnceLock<Arc<Recovery>>,
    started: R::Instant,
    state: Mutex<State>,
}

/// Times are relative to the start of the replica.
struct State {
    role: RaftRole,
    standing: Standing,
    members: Arc<StoredMembership>,
    /// The turn that the replica has or waits for.
    turn: Option<Prospect>,
    /// Whether openraft may start elections.
    elects: bool,
    /// The replica does not campaign before this time.
    campaigns_from: Duration,
    /// The last time at which the group had work.
    active: Duration,
    /// The last message from a leader.
    heard: Duration,
    /// See [`Facts::Follower`].
    suspects_leader: bool,
    promise: Promise,
    /// The followers that need a heartbeat of the group, because the node heartbeats do not cover them.
    needs: BTreeSet<u64>,
    /// The number of [`Heartbeating`] guards.
    heartbeating: usize,
}

/// The role of the replica, as last reported by openraft.
enum RaftRole {
    Leader {
        term: u64,
        members: Arc<StoredMembership>,
    },
    Follower {
        term: u64,
        leader: u64,
        rank: u32,
        is_voter: bool,
        /// Whether the replica has caught up since startup.
        has_caught_up: bool,
        /// Whether it knows that all its entries are committed.
        is_settled: bool,
    },
    NoLeader {
        is_voter: bool,
    },
    Stopped,
}

/// What happens to a heartbeat of openraft.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HeartbeatRoute {
    Send,
    /// The follower is known to follow, so openraft gets its reply without a message.
    Answer,
    /// The leader is yielding.
    Drop,
}

/// While this guard exists, the leader sends a heartbeat of its own to every follower in each interval.
pub(crate) struct Heartbeating<R: Runtime>(Arc<Liveness<R>>);

impl<R: Runtime> Drop for Heartbeating<R> {
    fn drop(&mut self) {
        self.0.lock().heartbeating -= 1;
    }
}

impl<R: Runtime> Liveness<R> {
    pub(crate) fn new(
        (group, replica): (GroupId, u64),
        options: RaftShardOptions,
        links: Arc<Links>,
        elections: Arc<Elections<R>>,
        clocks: Arc<VoterClocks<R>>,
    ) -> Arc<Self> {
        let state = State {
            role: RaftRole::Stopped,
            standing: Standing::Waiting,
            members: Arc::default(),
            turn: None,
            elects: false,
            campaigns_from: Duration::ZERO,
            active: Duration::ZERO,
            heard: Duration::ZERO,
            suspects_leader: true,
            promise: Promise::default(),
            needs: BTreeSet::new(),
            heartbeating: 0,
        };
        Arc::new(Liveness {
            group,
            replica,
            options,
            links,
            acknowledgements: Acknowledgements::default(),
            clocks,
            changed: Notify::new(),
            heartbeat_due: Notify::new(),
            elections,
            recovery: OnceLock::new(),
            started: R::Instant::now(),
            state: Mutex::new(state),
        })
    }

    /// Completes the construction, once openraft has started.
    pub(crate) fn start(&self, recovery: Arc<Recovery>, votes_from: Option<R::Instant>) {
        let _ = self.recovery.set(recovery);
        let delay = votes_from.map(|from| from.saturating_duration_since(self.started));
        self.lock().campaigns_from = delay.unwrap_or_default();
    }

    /// Records openraft's state. Returns the standing.
    pub(crate) fn observe(&self, metrics: &RaftMetrics<Types<R>>) -> Standing {
        let (term, members) = (metrics.current_term, &metrics.membership_config);
        let is_voter = metrics.state != ServerState::Learner;
        let role = match (metrics.state, metrics.current_leader) {
            (ServerState::Shutdown, _) => RaftRole::Stopped,
            (ServerState::Leader, _) => RaftRole::Leader { term, members: members.clone() },
            (_, Some(leader)) if leader != self.replica => {
                let earlier = members.voter_ids().filter(|voter| *voter < self.replica && *voter != leader);
                RaftRole::Follower {
                    term,
                    leader,
                    rank: u32::try_from(earlier.count()).unwrap_or_default(),
                    is_voter,
                    has_caught_up: self.recovery.get().is_some_and(|recovery| recovery.check(metrics)),
                    is_settled: metrics.local_committed.map(|id| id.index) == metrics.last_log_index,
                }
            }
            _ => RaftRole::NoLeader { is_voter },
        };
        if matches!(role, RaftRole::Follower { has_caught_up: true, .. }) {
            self.clocks.log.catch_up();
        }
        let mut state = self.lock();
        state.members = members.clone();
        let before = std::mem::replace(&mut state.role, role);
        if before.led_term() != state.role.led_term() {
            self.request_heartbeats(&mut state);
        }
        // openraft's own changes take effect at once. Only timeouts are rationed.
        let mut losses = usize::from(std::mem::discriminant(&before) != std::mem::discriminant(&state.role));
        self.update(&mut state, &mut losses);
        state.standing
    }

    /// Calls `switch` with whether openraft may start elections. The lock is held meanwhile, so that an outdated
    /// decision never overwrites a newer one.
    pub(crate) fn with_elections(&self, switch: impl FnOnce(bool)) {
        let state = self.lock();
        switch(state.elects);
    }

    /// Updates the standing. It stops reporting a leader only while `losses` lasts.
    pub(crate) fn evaluate(&self, losses: &mut usize) {
        if self.update(&mut self.lock(), losses) {
            self.changed.notify_one();
        }
    }

    /// Returns whether the standing or the turn has changed.
    fn update(&self, state: &mut State, losses: &mut usize) -> bool {
        let now = self.now();
        let may_campaign = now >= state.campaigns_from;
        let (facts, needs_turn) = match &state.role {
            RaftRole::Leader { term, members } => {
                let unanswered = self.acknowledgements.unanswered(*term, members.get_joint_config());
                (Facts::Leader { unanswered }, false)
            }
            &RaftRole::Follower { rank, is_voter, .. } => {
                let (silence, is_suspected) = (now.saturating_sub(state.heard), state.suspects_leader);
                (Facts::Follower { silence, is_suspected, rank, may_campaign }, is_voter)
            }
            RaftRole::NoLeader { is_voter } => (Facts::NoLeader { may_campaign }, *is_voter),
            RaftRole::Stopped => (Facts::NoLeader { may_campaign: false }, false),
        };
        let is_fenced = self.elections.is_stalled(self.links.me().0)
            && self.has_majority(state, |_, node| !self.elections.is_stalled(node));
        let facts = if is_fenced { Facts::Stalled } else { facts };
        let (mut standing, before) = (Standing::of(facts, &self.options), (state.standing, state.elects));
        if state.standing.has_leader() && !standing.has_leader() {
            match losses.checked_sub(1) {
                Some(left) => *losses = left,
                None => standing = state.standing,
            }
        }
        let turn = (standing.campaigns() && needs_turn).then(|| self.prospect(state)).flatten();
        if let Some(left) = std::mem::replace(&mut state.turn, turn).filter(|left| Some(*left) != turn) {
            self.elections.turns(left).leave(self.group);
        }
        let has_turn =
            turn.is_some_and(|turn| self.elections.turns(turn).request(self.group, self.options.seekers));
        // openraft sets the timer of a leader only to abandon a transfer.
        let leads = state.role.led_term().is_some() && standing != Standing::Stalled;
        state.elects = (leads || has_turn || (standing.campaigns() && !needs_turn))
            && self.recovery.get().is_some_and(|recovery| recovery.part() == Part::Campaigns);
        state.standing = standing;
        (state.standing, state.elects) != before
    }

    /// Returns the prospect of an election, or `None` if no majority is connected.
    fn prospect(&self, state: &State) -> Option<Prospect> {
        let is_silent = |voter| matches!(state.role, RaftRole::Follower { leader, .. } if leader == voter);
        if self.has_majority(state, |voter, node| !is_silent(voter) && !self.elections.is_stalled(node)) {
            return Some(Prospect::Good);
        }
        self.has_majority(state, |_, _| true).then_some(Prospect::Poor)
    }

    /// Returns whether the connected voters that `counts` accepts, given their replica and node, are a majority.
    fn has_majority(&self, state: &State, counts: impl Fn(u64, u64) -> bool) -> bool {
        let counts = |voter: &&u64| {
            let node = state.members.get_node(voter).map(|member| member.node);
            node.is_some_and(|node| counts(**voter, node) && self.links.epoch_of(PeerId(node)).is_some())
        };
        state
            .members
            .get_joint_config()
            .iter()
            .all(|voters| 2 * voters.iter().filter(counts).count() > voters.len())
    }

    /// Returns whether the replica leads a group that has no other member.
    pub(crate) fn leads_alone(&self) -> bool {
        let state = self.lock();
        state.standing == Standing::Leading && state.members.nodes().count() == 1
    }

    pub(crate) fn describe(&self) -> &'static str {
        let state = self.lock();
        match state.standing {
            Standing::Stalled => "its disk is stalled",
            Standing::Leading => "it leads, and waits for its first commit",
            Standing::Yielding | Standing::Isolated | Standing::Probing => {
                "it leads, but no majority replies"
            }
            Standing::Following => "it waits for a commit of the last known leader",
            Standing::Waiting => "it waits until the lease that it may have granted has expired",
            _ if !state.members.voter_ids().any(|voter| voter == self.replica) => "it is not a voter",
            _ if self.recovery.get().is_some_and(|recovery| recovery.part() < Part::Campaigns) => {
                "it may have lost entries, and cannot campaign"
            }
            _ if state.elects => "it campaigns",
            _ if state.turn.is_some() => "it waits for its turn to campaign",
            _ => "no majority of its voters is connected",
        }
    }

    /// Called when the replica stops.
    pub(crate) fn stop(&self) {
        let mut state = self.lock();
        state.role = RaftRole::Stopped;
        self.update(&mut state, &mut 1);
    }

    pub(crate) fn standing(&self) -> Standing {
        self.lock().standing
    }

    /// Returns whether the group has a leader and has sent no message of its own for a while.
    pub(crate) fn hibernates(&self) -> bool {
        let state = self.lock();
        matches!(state.standing, Standing::Leading | Standing::Following)
            && self.now().saturating_sub(state.active) >= self.options.hibernate_after
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }
}

impl RaftRole {
    fn led_term(&self) -> Option<u64> {
        match self {
            RaftRole::Leader { term, .. } => Some(*term),
            _ => None,
        }
    }
}
