//! An idle group hibernates: its replicas send no messages and run no timers.
//!
//! The leader proposes hibernation when the group has had no requests for a while. Every other reachable
//! replica must agree, which it does if it has applied all entries. From then on, only the nodes exchange
//! liveness messages; see [`pulse`](super::pulse). The group wakes on the next write or linearizable read, or
//! when the node of another replica falls silent. A waking leader sends a heartbeat, which wakes the other
//! replicas; their responses allow it to write and read.
//!
//! Safety does not depend on hibernation: a waking replica behaves like one that has not heard from its peers
//! for a long time. Such a replica, however, would campaign and could depose a healthy leader. A hibernating
//! replica therefore withholds its vote while it knows that the leader's node is alive.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::join_all;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::{Class, PeerId};
use openraft_rt::{Instant, WatchReceiver};
use tokio::sync::Notify;

use super::election_clock::ElectionClock;
use super::message::{self, Header, Kind};
use super::options::RaftShardOptions;
use super::pulse::Sleeper;
use super::router::RaftRouter;
use super::state_machine::Raft;
use super::types::{LogId, Vote};
use crate::object::GroupId;
use crate::runtime::Runtime;

/// For every this many awake replicas on a node, groups hibernate sooner: after a half, a third and so on of
/// the configured time.
const CROWD: usize = 32;

/// The hibernation state of one replica.
pub(crate) struct Hibernation<R: Runtime> {
    raft: Raft<R>,
    clock: Arc<ElectionClock<R>>,
    router: Arc<RaftRouter<R>>,
    group: GroupId,
    replica: u64,
    options: RaftShardOptions,
    /// Counts the requests to the group.
    uses: AtomicU64,
    asleep: AtomicBool,
    /// Counts the activities that must finish before the replica proposes hibernation.
    held_awake: AtomicUsize,
    state: Mutex<State<R>>,
    /// Notified when the replica starts or stops hibernating, which may change its status.
    pub(crate) changed: Notify,
    woken: Notify,
}

struct State<R: Runtime> {
    /// The replica's role in its current or last hibernation.
    role: Role,
    /// The nodes whose liveness the replica monitors while it hibernates.
    nodes: Vec<PeerId>,
    /// The group's vote when hibernation began.
    vote: Option<Vote>,
    /// The replica withholds its vote until this time, because its leader was alive when it last woke.
    no_vote_until: Option<R::Instant>,
    woke: R::Instant,
    /// Whether the replica woke as leader and has yet to wake its peers with a heartbeat.
    wakes_others: bool,
}

/// See [`Hibernation::stay_awake`].
pub(crate) struct StaysAwake<R: Runtime>(Arc<Hibernation<R>>);

impl<R: Runtime> Drop for StaysAwake<R> {
    fn drop(&mut self) {
        self.0.held_awake.fetch_sub(1, Ordering::SeqCst);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Leads,
    Follows,
}

/// A leader's proposal to hibernate.
struct Proposal {
    vote: Vote,
    last: LogId,
    voters: BTreeSet<u64>,
    /// The other replicas and their nodes.
    others: Vec<(u64, PeerId)>,
}

impl<R: Runtime> Hibernation<R> {
    pub(crate) fn new(
        raft: Raft<R>,
        clock: Arc<ElectionClock<R>>,
        router: Arc<RaftRouter<R>>,
        replica: u64,
        options: RaftShardOptions,
    ) -> Arc<Self> {
        let state = State {
            role: Role::Follows,
            nodes: Vec::new(),
            vote: None,
            no_vote_until: None,
            woke: R::Instant::now(),
            wakes_others: false,
        };
        Arc::new(Hibernation {
            raft,
            group: clock.group(),
            clock,
            router,
            replica,
            options,
            uses: AtomicU64::new(0),
            asleep: AtomicBool::new(false),
            held_awake: AtomicUsize::new(0),
            state: Mutex::new(state),
            changed: Notify::new(),
            woken: Notify::new(),
        })
    }

    pub(crate) fn raft(&self) -> &Raft<R> {
        &self.raft
    }

    fn lock(&self) -> MutexGuard<'_, State<R>> {
        self.state.lock().unpoisoned()
    }

    pub(crate) fn is_asleep(&self) -> bool {
        self.asleep.load(Ordering::SeqCst)
    }

    /// Returns the time since the replica last woke.
    pub(crate) fn awake_for(&self) -> Duration {
        self.lock().woke.elapsed()
    }

    /// Records a request to the group and wakes the replica.
    pub(crate) fn note_use(&self) {
        self.uses.fetch_add(1, Ordering::SeqCst);
        self.wake();
    }

    /// Returns a guard that prevents the replica from proposing hibernation.
    pub(crate) fn stay_awake(self: &Arc<Self>) -> StaysAwake<R> {
        self.held_awake.fetch_add(1, Ordering::SeqCst);
        StaysAwake(self.clone())
    }

    /// Resumes the replica's participation in its group.
    pub(crate) fn wake(&self) {
        if !self.is_asleep() {
            return;
        }
        let mut state = self.lock();
        if !self.asleep.swap(false, Ordering::SeqCst) {
            return;
        }
        state.woke = R::Instant::now();
        // A leader withholds its vote until its peers have answered its first heartbeat.
        state.wakes_others = state.role == Role::Leads;
        state.no_vote_until = (state.role == Role::Leads).then(|| state.woke + self.options.election_min);
        self.clock.set_hibernating(false);
        self.router.pulses().forget(self.group, &std::mem::take(&mut state.nodes));
        drop(state);
        self.changed.notify_one();
        self.woken.notify_one();
    }

    /// Called when the replica stops. A hibernating leader notifies its peers so that they can elect a new
    /// leader immediately.
    pub(crate) fn stop(&self) {
        self.router.turns().leave(self.group);
        let nodes = {
            let state = self.lock();
            if self.is_asleep() && state.role == Role::Leads { state.nodes.clone() } else { Vec::new() }
        };
        self.send_wake(nodes);
        self.wake();
    }

    /// Wakes the other replicas of the group. All nodes are notified, because an empty replica does not know
    /// the members.
    pub(crate) fn wake_group(&self) {
        self.send_wake(self.router.links().peers().into_keys());
    }

    fn send_wake(&self, nodes: impl IntoIterator<Item = PeerId>) {
        let wake = Header { kind: Kind::Wake, group: self.group, target: 0, sender: self.replica }.alone();
        for node in nodes {
            // An unreachable node wakes its replica on its own.
            let _ = self.router.links().send(node, Class::Control, wake.clone());
        }
    }

    /// Returns whether the group has a live leader although openraft has not heard from it for a while; this
    /// replica then withholds its vote. The call wakes this replica, and the leader also wakes when asked for
    /// its vote. If the leader is not heard from soon, the next candidate gets the vote.
    pub(crate) fn has_live_leader(&self) -> bool {
        if self.is_asleep() {
            let follows = {
                let state = self.lock();
                state.nodes.first().copied().filter(|_| state.role == Role::Follows)
            };
            // The candidate has not heard from the node for longer than this.
            let lives =
                follows.is_none_or(|leader| self.router.pulses().hears(leader, self.options.election_min));
            self.wake();
            if lives {
                self.lock().no_vote_until = Some(R::Instant::now() + self.options.election_min);
            }
        }
        self.lock().no_vote_until.is_some_and(|end| R::Instant::now() < end)
    }

    /// Wakes the replica if the group's vote differs from the vote when hibernation began: the replica agreed
    /// too late, or has since heard from another leader.
    pub(crate) fn check_vote(&self, vote: &Vote) {
        if self.is_asleep() && self.lock().vote.as_ref() != Some(vote) {
            self.wake();
        }
    }

    /// Proposes hibernation whenever the group is idle. Does nothing on a replica that is not the leader.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut seen = None;
        loop {
            while self.is_asleep() {
                self.woken.notified().await;
            }
            // A leader can neither write nor read until its peers respond.
            if std::mem::take(&mut self.lock().wakes_others) {
                let _ = self.raft.trigger().heartbeat().await;
            }
            R::sleep(self.idle_time()).await;
            let uses = self.uses.load(Ordering::SeqCst);
            if seen.replace(uses) == Some(uses) && !self.is_asleep() {
                self.propose(uses).await;
            }
        }
    }

    /// Returns the idle time after which a group hibernates. It shrinks as more groups are awake, so that
    /// thousands of groups starting together do not slow each other down.
    fn idle_time(&self) -> Duration {
        let awake = self.router.replicas().saturating_sub(self.router.pulses().asleep());
        let share = u32::try_from(awake / CROWD).unwrap_or(u32::MAX).saturating_add(1);
        (self.options.hibernate_after / share)
            .max(self.options.heartbeat * 5)
            .min(self.options.hibernate_after)
    }

    async fn propose(self: &Arc<Self>, uses: u64) {
        let Some(proposal) = self.proposal() else { return };
        // A heartbeat in flight would wake the other replicas again.
        self.raft.runtime_config().heartbeat(false);
        R::sleep(self.options.heartbeat / 2).await;
        if let Some(nodes) = self.ask(&proposal).await {
            self.fall_asleep(Role::Leads, proposal.vote, nodes, Duration::ZERO, Some(uses));
        }
        self.raft.runtime_config().heartbeat(true);
    }

    /// Returns `None` unless this replica is the leader and nothing is in progress.
    fn proposal(&self) -> Option<Proposal> {
        if self.held_awake.load(Ordering::SeqCst) > 0 {
            return None;
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let last = metrics.last_applied.filter(|last| Some(last.index) == metrics.last_log_index)?;
        let membership = metrics.membership_config.membership();
        let [voters] = membership.get_joint_config().as_slice() else { return None };
        let others = membership.nodes().filter(|(replica, _)| **replica != self.replica);
        let others: Vec<_> = others.map(|(replica, member)| (*replica, PeerId(member.node))).collect();
        let leads = metrics.state.is_leader() && voters.contains(&self.replica) && !others.is_empty();
        leads.then(|| Proposal { vote: metrics.vote, last, voters: voters.clone(), others })
    }

    /// Returns the nodes of the other replicas if all reachable replicas agree and form a majority with this
    /// one.
    async fn ask(&self, proposal: &Proposal) -> Option<Vec<PeerId>> {
        let answers = proposal.others.iter().map(|(replica, node)| {
            let header =
                Header { kind: Kind::Hibernate, group: self.group, target: *replica, sender: self.replica };
            let message = message::encode_hibernate(header, &proposal.vote, &proposal.last);
            self.router.links().request(*node, Class::Control, message, self.options.heartbeat * 2)
        });
        let answers = join_all(answers).await;
        let (mut nodes, mut votes) = (Vec::new(), 1);
        for ((replica, node), answer) in proposal.others.iter().zip(answers) {
            match answer {
                Ok(_) => {
                    nodes.push(*node);
                    votes += usize::from(proposal.voters.contains(replica));
                }
                // A replica that returns wakes its leader; see `waking`.
                Err(odgm_transport::Error::Unreachable(_)) => {}
                Err(_) => return None,
            }
        }
        (votes * 2 > proposal.voters.len()).then_some(nodes)
    }

    /// Answers a leader's proposal to hibernate: agrees, or returns the reason for declining.
    pub(crate) fn agree(
        self: &Arc<Self>,
        node: PeerId,
        leader: u64,
        vote: &Vote,
        last: &LogId,
    ) -> Result<(), &'static str> {
        let rank = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            if metrics.vote != *vote {
                return Err("this replica has a different leader");
            }
            if metrics.last_log_index != Some(last.index) || metrics.last_applied.as_ref() != Some(last) {
                return Err("this replica has different entries or has not applied them");
            }
            let voters = metrics.membership_config.membership().voter_ids();
            voters.filter(|voter| *voter < self.replica && *voter != leader).count()
        };
        let delay = self.options.heartbeat * u32::try_from(rank).unwrap_or(u32::MAX);
        self.fall_asleep(Role::Follows, *vote, vec![node], delay, None);
        Ok(())
    }

    /// Starts hibernating. `delay` is this replica's extra wait when a node falls silent, so that the
    /// replicas do not all campaign at once. `uses` is the request count at the time of the decision; if it
    /// has changed, the replica stays awake.
    fn fall_asleep(
        self: &Arc<Self>,
        role: Role,
        vote: Vote,
        nodes: Vec<PeerId>,
        delay: Duration,
        uses: Option<u64>,
    ) {
        let mut state = self.lock();
        if self.asleep.swap(true, Ordering::SeqCst) {
            return;
        }
        if uses.is_some_and(|uses| uses != self.uses.load(Ordering::SeqCst)) {
            self.asleep.store(false, Ordering::SeqCst);
            return;
        }
        (state.role, state.vote, state.nodes) = (role, Some(vote), nodes);
        self.clock.set_hibernating(true);
        // At least as long as an awake leader may be silent.
        let silence_timeout = self.options.election_min + self.options.election_max + delay;
        let this = self.clone();
        let sleeper = Sleeper { group: self.group, silence_timeout, wake: Arc::new(move || this.wake()) };
        self.router.pulses().watch(&sleeper, &state.nodes, self.options.heartbeat);
        drop(state);
        self.changed.notify_one();
    }
}
