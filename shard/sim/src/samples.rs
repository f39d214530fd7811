//! A client that mixes samples and commands on captured keys with few values, and knows what each key must hold.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use odgm_checker::history::{Action, Answer, Wanted};
use odgm_shard_protocol::object::ReplicaId;
use odgm_shard_server::cluster::Replication;
use odgm_transport::KeyExpr;
use openraft_rt::AsyncRuntime;

use super::client::{Client, session_name};
use super::cluster::Cluster;
use super::facts::{Seen, Spot};
use super::node::Power;
use super::runtime::SimulatedRuntime;
use super::surroundings::name;
use super::{life, transfers, world};

/// The numbers of the clients.
const SAMPLER: u64 = 3;
const DELAYED_PUBLISHER: u64 = 4;
/// The start of the ids of captured keys.
const STORED: &str = "fleet%2F%2F";
/// Time after which an election has ended, and a killed node is back.
const CALM: Duration = Duration::from_secs(7);

/// The value of a key.
type State = Option<&'static str>;

/// Why a node is slow to forward a sample.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Delay {
    Frozen,
    SlowLink,
}

pub(super) struct Sampler {
    client: Client,
    expected: BTreeMap<String, State>,
}

impl Sampler {
    pub(super) fn new(cluster: &Arc<Cluster>) -> Self {
        Sampler { client: Client::new(cluster.clone(), 1, SAMPLER), expected: BTreeMap::new() }
    }

    /// Under any faults, a sample that was seen stored must not undo a later command.
    pub(super) async fn under_faults(cluster: Arc<Cluster>, until: Duration) -> Self {
        let mut this = Sampler::new(&cluster);
        for number in (0..).take_while(|_| world::now() < until) {
            pause(100).await;
            if cluster.is_idle() || cluster.only_reads() {
                continue;
            }
            let (object, mut state) = (this.object("gate", number), None);
            for _ in 0..world::between(1, 3) {
                let sample = other_than(state);
                this.publish(&object, sample);
                this.expected.remove(&object);
                pause(100).await;
                state = other_than(sample);
                if this.read(&object).await != Some(sample.map(str::to_owned))
                    || !this.command(&object, state).await
                {
                    break;
                }
            }
        }
        this
    }

    /// In a cluster that is healthy but for one change of leader at a time, the last write of each key wins.
    pub(super) async fn through_changes_of_leader(&mut self) {
        let (cluster, objects) =
            (self.client.cluster.clone(), Vec::from_iter((0..4).map(|number| self.object("door", number))));
        let any = || (&objects[world::below(4) as usize], other_than(other_than(None)));
        SimulatedRuntime::sleep(CALM).await;
        // Behind a slow link, a replica applies changes before it receives their samples.
        let slow = world::one_in(3).then(|| name(cluster.any_node()));
        slow.iter().for_each(|node| {
            cluster.around.oracle.note(|| format!("samples reach {node} late"));
            cluster.around.front.slow_down(&session_name(1, SAMPLER), node, Duration::from_millis(100))
        });
        for kills in [false, true] {
            for _ in 0..24 {
                let (object, state) = any();
                match world::below(12) {
                    0 | 1 if slow.is_none() => self.publish_to_all(state),
                    0..=5 => self.publish(object, state),
                    6 => pause(60).await,
                    7 | 8 => {
                        (0..3).for_each(|_| self.publish(object, other_than(state)));
                        self.command(object, state).await;
                    }
                    _ => _ = self.command(object, state).await,
                }
            }
            SimulatedRuntime::sleep(Duration::from_millis(500)).await;
            let (before, killed) =
                (self.expected.clone(), cluster.serving(1).filter(|_| kills).map(|(node, _)| node));
            let mut publish = || {
                let (object, state) = any();
                self.publish(object, state);
            };
            match killed {
                Some(leader) => _ = cluster.crash(leader, Power::Kept, Duration::from_secs(3)),
                None => _ = transfers::transfer(&cluster, 1, &mut publish).await,
            }
            (0..3).for_each(|_| publish());
            let calm = world::now() + CALM;
            while cluster.serving(1).is_none() && world::now() < calm {
                SimulatedRuntime::sleep(Duration::from_millis(10)).await;
            }
            // A node that restarts and succeeds itself has not received the last samples (docs/reference/known-issues.md).
            let succeeds_itself = killed.is_some() && killed == cluster.serving(1).map(|(node, _)| node);
            SimulatedRuntime::sleep(calm.saturating_sub(world::now())).await;
            if cluster.around.plan.kind != Replication::Raft {
                self.rewrite_reported().await;
            }
            self.check_or(if succeeds_itself { &before } else { &self.expected }).await;
        }
    }

    /// Sends a sample and a command, and transfers leadership to a follower whose clock is ahead. That follower
    /// receives the sample late, or else misses both changes.
    pub(super) async fn before_a_fast_clock_leads(mut self, needs_snapshot: bool) {
        let cluster = self.client.cluster.clone();
        let Some((leader, running)) = cluster.serving(1) else { return };
        let (follower, object) = (leader % cluster.around.plan.nodes + 1, self.object("door", 0));
        cluster.set_clock(follower, 3_600_000_000_000);
        SimulatedRuntime::sleep(CALM).await;
        if needs_snapshot {
            cluster.block(leader, follower);
            // The link closes, so that nothing is delivered later.
            SimulatedRuntime::sleep(CALM).await;
        } else {
            cluster.around.front.slow_down(
                &session_name(1, SAMPLER),
                &name(follower),
                Duration::from_secs(1),
            );
        }
        self.publish(&object, Some("open"));
        for _ in 0..if needs_snapshot { cluster.around.plan.raft.keep_entries + 2 } else { 1 } {
            self.command(&object, Some("shut")).await;
        }
        if let Some(raft) = running.raft().filter(|_| needs_snapshot) {
            drop(running.in_process(raft.snapshot()).await);
            cluster.unblock(&[(leader, follower)]);
        }
        SimulatedRuntime::sleep(CALM / 2).await;
        running.transfer(vec![ReplicaId(cluster.with_machine(follower, |node| node.replica))]).await;
        cluster.around.front.slow_down(&session_name(1, SAMPLER), &name(follower), Duration::ZERO);
        SimulatedRuntime::sleep(CALM).await;
        self.check().await;
    }

    /// Sends a sample and a command while the former leader, restarted with its clock ahead, reaches only clients.
    pub(super) async fn before_a_fast_clock_catches_up(mut self) {
        let (cluster, object) = (self.client.cluster.clone(), self.object("door", 0));
        let Some((node, _)) = cluster.serving(1) else { return };
        cluster.crash(node, Power::Kept, Duration::from_secs(1));
        cluster.set_clock(node, 3_600_000_000_000);
        for other in (1..=cluster.around.plan.nodes).filter(|other| *other != node) {
            cluster.block(other, node);
        }
        SimulatedRuntime::sleep(CALM).await;
        self.publish(&object, Some("open"));
        self.command(&object, Some("shut")).await;
        cluster.heal();
        SimulatedRuntime::sleep(CALM / 2).await;
        let Some((_, running)) = cluster.serving(1) else { return };
        running.transfer(vec![ReplicaId(cluster.with_machine(node, |node| node.replica))]).await;
        SimulatedRuntime::sleep(CALM).await;
        self.check().await;
    }

    /// Delays a sample for as long as another node would, if that had to forward it. If the sample undoes a command of
    /// that time, its key must be reported.
    pub(super) async fn through_another_node(mut self, delay: Delay) {
        let cluster = self.client.cluster.clone();
        let publisher = Client::new(cluster.clone(), 1, DELAYED_PUBLISHER);
        for (number, stall) in (0..).zip([300, 800, 1_400].map(Duration::from_millis)) {
            let Some((node, _)) = cluster.serving(1) else { return };
            let (object, other) = (self.object("door", number), node % cluster.around.plan.nodes + 1);
            let frozen = cluster.life(other).filter(|_| delay == Delay::Frozen);
            if delay == Delay::SlowLink {
                cluster.around.front.slow_down(&name(other), &name(node), stall);
            }
            cluster.around.front.slow_down(&session_name(1, DELAYED_PUBLISHER), &name(node), stall);
            frozen.iter().for_each(|life| life.freeze());
            publisher.send_sample(own_name(&object), Some("open"));
            join(SimulatedRuntime::sleep(stall), self.command(&object, Some("shut"))).await;
            frozen.iter().for_each(|life| life.thaw());
            cluster.around.front.slow_down(&name(other), &name(node), Duration::ZERO);
            SimulatedRuntime::sleep(CALM).await;
            self.rewrite_reported().await;
            self.check().await;
        }
    }

    /// Writes the keys again that the nodes report to be of unknown order, as an operator would.
    async fn rewrite_reported(&mut self) {
        let cluster = self.client.cluster.clone();
        for node in 1..=cluster.around.plan.nodes {
            let captures = cluster.with_node(node, |node| node.process.as_ref()?.captures.clone()).flatten();
            let first = || captures.as_ref()?.unordered().pop().map(|it| it.key.replace("fleet/", STORED));
            let mut last = None;
            while let Some(object) =
                life::within(cluster.life(node), first).filter(|it| Some(it) != last.as_ref())
            {
                self.command(&object, Some("shut")).await;
                SimulatedRuntime::sleep(Duration::from_millis(100)).await;
                last = Some(object);
            }
        }
    }

    async fn check(&self) {
        self.check_or(&self.expected).await;
    }

    /// Checks that each key has its last value, or the one in `earlier`.
    async fn check_or(&self, earlier: &BTreeMap<String, State>) {
        for (object, last) in &self.expected {
            let Some(found) = self.read(object).await else { continue };
            let states = [*last, earlier.get(object).copied().flatten()];
            let expected = states.map(|state| state.map(str::to_owned)).into();
            let seen = Seen::ReadCaptured { object: object.clone(), expected, found };
            self.client.cluster.around.oracle.see(Spot { node: 0, group: 1 }, seen);
        }
    }

    fn object(&self, kind: &str, number: u64) -> String {
        self.client.own_key(&format!("{STORED}{kind}{number}-")).to_string()
    }

    fn publish(&mut self, object: &str, state: State) {
        self.client.cluster.around.oracle.note(|| format!("sample of {object}: {state:?}"));
        self.client.send_sample(own_name(object), state);
        self.expected.insert(object.to_owned(), state);
    }

    fn publish_to_all(&mut self, state: State) {
        self.client.cluster.around.oracle.note(|| format!("sample of all doors: {state:?}"));
        self.client.send_sample("fleet/door$*".try_into().expect("a valid key"), state);
        let doors = self.expected.iter_mut().filter(|(object, _)| object.contains("door"));
        doors.for_each(|(_, expected)| *expected = expected.and(state));
    }

    async fn command(&mut self, object: &str, state: State) -> bool {
        self.client.cluster.around.oracle.note(|| format!("command on {object}: {state:?}"));
        let put = |value: &str| Action::Put { value: value.to_owned(), condition: Wanted::Nothing };
        let is_done = self
            .client
            .decide(object, &state.map_or(Action::Delete { if_revision: None }, put))
            .await
            .is_some();
        self.expected.remove(object);
        self.expected.extend(is_done.then(|| (object.to_owned(), state)));
        is_done
    }

    async fn read(&self, object: &str) -> Option<Option<String>> {
        let answer = self.client.decide(object, &Action::Read).await?;
        Some(if let Answer::Value { value, .. } = answer { Some(value) } else { None })
    }
}

fn own_name(object: &str) -> KeyExpr<'static> {
    object.replace(STORED, "fleet/").try_into().expect("a valid key")
}

fn other_than(state: State) -> State {
    let mut others = [None, Some("open"), Some("shut")].into_iter().filter(|other| *other != state);
    others.nth(world::below(2) as usize).flatten()
}

async fn pause(most_ms: u64) {
    SimulatedRuntime::sleep(Duration::from_millis(world::between(1, most_ms))).await;
}
