//! A group that nobody uses hibernates: its replicas send no messages and look at no clock.
//!
//! The leader proposes it when nothing was asked of the group for a while. Every other replica that is reachable must
//! agree, which it does when it has applied all entries. From then on only the nodes send each other signs of life, see
//! [`pulse`](super::pulse). The group wakes with the next write or linearizable read, and when the node of another replica
//! falls silent. A leader that wakes sends a heartbeat: it wakes the others, and their answers let it write and read.
//!
//! Safety does not depend on hibernation: a replica that wakes is like one that has not heard of the others for long. But
//! such a replica would stand for election and could win it from a healthy leader. So a replica that hibernates gives no
//! vote while it knows that the leader's node is alive.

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

/// For each so many replicas of a node that are awake, the next one hibernates sooner: after a half, a third and so on of
/// the configured time.
const CROWD: usize = 32;

/// Whether one replica hibernates, and what ends it.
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
    /// Counts what must end before the replica proposes to hibernate.
    held_awake: AtomicUsize,
    state: Mutex<State<R>>,
    /// The replica began or ended to hibernate: its status may be another one.
    pub(crate) changed: Notify,
    woken: Notify,
}

struct State<R: Runtime> {
    /// Its role while it hibernates, or when it last did.
    role: Role,
    /// The nodes whose signs of life it needs while it hibernates.
    nodes: Vec<PeerId>,
    /// The vote of the group when it began to hibernate.
    vote: Option<Vote>,
    /// Until when it gives no vote: its leader was alive when it last woke.
    no_vote_until: Option<R::Instant>,
    woke: R::Instant,
    /// Whether it woke as a leader, and has yet to wake the others by a heartbeat.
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

/// What a leader asks the others to agree to.
struct Proposal {
    vote: Vote,
    last: LogId,
    voters: BTreeSet<u64>,
    /// The other replicas, and where they are.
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

    /// For how long the replica has not hibernated.
    pub(crate) fn awake_for(&self) -> Duration {
        self.lock().woke.elapsed()
    }

    /// A request to the group: it wakes.
    pub(crate) fn note_use(&self) {
        self.uses.fetch_add(1, Ordering::SeqCst);
        self.wake();
    }

    /// As long as this is held, the replica does not propose to hibernate.
    pub(crate) fn stay_awake(self: &Arc<Self>) -> StaysAwake<R> {
        self.held_awake.fetch_add(1, Ordering::SeqCst);
        StaysAwake(self.clone())
    }

    /// The replica takes part in its group again.
    pub(crate) fn wake(&self) {
        if !self.is_asleep() {
            return;
        }
        let mut state = self.lock();
        if !self.asleep.swap(false, Ordering::SeqCst) {
            return;
        }
        state.woke = R::Instant::now();
        // Until the others have answered its first heartbeat.
        state.wakes_others = state.role == Role::Leads;
        state.no_vote_until = (state.role == Role::Leads).then(|| state.woke + self.options.election_min);
        self.clock.set_hibernating(false);
        self.router.pulses().forget(self.group, &std::mem::take(&mut state.nodes));
        drop(state);
        self.changed.notify_one();
        self.woken.notify_one();
    }

    /// The replica stops. If it leads, the others are told, so that they can elect another leader at once.
    pub(crate) fn stop(&self) {
        self.router.turns().leave(self.group);
        let nodes = {
            let state = self.lock();
            if self.is_asleep() && state.role == Role::Leads { state.nodes.clone() } else { Vec::new() }
        };
        self.send_wake(nodes);
        self.wake();
    }

    /// Wakes the other replicas of the group. All nodes are told, since an empty replica does not know the members.
    pub(crate) fn wake_group(&self) {
        self.send_wake(self.router.links().peers().into_keys());
    }

    fn send_wake(&self, nodes: impl IntoIterator<Item = PeerId>) {
        let wake = Header { kind: Kind::Wake, group: self.group, target: 0, sender: self.replica }.alone();
        for node in nodes {
            // A node that is not reachable wakes its replica by itself.
            let _ = self.router.links().send(node, Class::Control, wake.clone());
        }
    }

    /// Whether the group has a leader that is alive, though openraft has not heard from it for a while: then this replica
    /// gives no vote. It wakes, and so does the leader when it is asked for its vote: if the leader is not heard soon, the
    /// next candidate gets the vote.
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

    /// Wakes when the group has another vote than the one it began to hibernate with: the replica agreed too late, or has
    /// heard from another leader since.
    pub(crate) fn check_vote(&self, vote: &Vote) {
        if self.is_asleep() && self.lock().vote.as_ref() != Some(vote) {
            self.wake();
        }
    }

    /// Proposes to hibernate whenever nobody uses the group. On a replica that does not lead it does nothing.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut seen = None;
        loop {
            while self.is_asleep() {
                self.woken.notified().await;
            }
            // Without their answers a leader neither writes nor reads.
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

    /// After how long without a request a group hibernates: the more are awake, the sooner, so that thousands that start
    /// together do not slow each other down.
    fn idle_time(&self) -> Duration {
        let awake = self.router.replicas().saturating_sub(self.router.pulses().asleep());
        let share = u32::try_from(awake / CROWD).unwrap_or(u32::MAX).saturating_add(1);
        (self.options.hibernate_after / share)
            .max(self.options.heartbeat * 5)
            .min(self.options.hibernate_after)
    }

    async fn propose(self: &Arc<Self>, uses: u64) {
        let Some(proposal) = self.proposal() else { return };
        // A heartbeat that is under way would wake the others again.
        self.raft.runtime_config().heartbeat(false);
        R::sleep(self.options.heartbeat / 2).await;
        if let Some(nodes) = self.ask(&proposal).await {
            self.fall_asleep(Role::Leads, proposal.vote, nodes, Duration::ZERO, Some(uses));
        }
        self.raft.runtime_config().heartbeat(true);
    }

    /// `None` unless this replica leads, and nothing is under way.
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

    /// The nodes of the other replicas, when all that are reachable agree, and are a majority with this one.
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
                // A replica that comes back wakes its leader: see `waking`.
                Err(odgm_transport::Error::Unreachable(_)) => {}
                Err(_) => return None,
            }
        }
        (votes * 2 > proposal.voters.len()).then_some(nodes)
    }

    /// Answers a leader that proposes to hibernate: agrees, or says why not.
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
                return Err("this replica has another leader");
            }
            if metrics.last_log_index != Some(last.index) || metrics.last_applied.as_ref() != Some(last) {
                return Err("this replica has not the same entries, or not applied them");
            }
            let voters = metrics.membership_config.membership().voter_ids();
            voters.filter(|voter| *voter < self.replica && *voter != leader).count()
        };
        let delay = self.options.heartbeat * u32::try_from(rank).unwrap_or(u32::MAX);
        self.fall_asleep(Role::Follows, *vote, vec![node], delay, None);
        Ok(())
    }

    /// `delay`: how much longer than others it waits when a node falls silent, so that the replicas do not all stand for
    /// election at once. `uses`: the count of requests at which it was decided; with another one the replica stays awake.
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
        // At least as long as a leader may be silent while awake.
        let patience = self.options.election_min + self.options.election_max + delay;
        let this = self.clone();
        let sleeper = Sleeper { group: self.group, patience, wake: Arc::new(move || this.wake()) };
        self.router.pulses().watch(&sleeper, &state.nodes, self.options.heartbeat);
        drop(state);
        self.changed.notify_one();
    }
}
