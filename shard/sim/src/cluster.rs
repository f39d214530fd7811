//! The cluster as seen by faults and clients: nodes that stop and start, and the replica serving each group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use odgm_shard_protocol::object::{NodeId, ReplicaId};
use odgm_shard_server::planted::{Bug, planted};
use odgm_shard_server::replication::Role;
use odgm_storage::unpoisoned::Unpoisoned;
use openraft_rt::AsyncRuntime;

use super::disk_watch;
use super::facts::{Seen, Spot};
use super::fault_kind::Kind;
use super::node::{Node, Power};
use super::replica::Running;
use super::runtime::SimulatedRuntime;
use super::surroundings::{Surroundings, name};
use super::{life, world};

/// Interval at which the cluster is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Delay before a failed process restarts.
const RESTART_AFTER: Duration = Duration::from_millis(300);

/// All nodes and their active faults.
pub(crate) struct Cluster {
    pub(crate) around: Surroundings,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    nodes: BTreeMap<u64, Node>,
    /// Blocked directed links between nodes.
    blocked: BTreeSet<(u64, u64)>,
    /// The node serving each group, and since when it has been serving and reachable by all clients.
    serving: BTreeMap<u64, (u64, Duration)>,
    /// Groups that have been served at least once. Before that, the membership may be stored only on the
    /// first replica's disk.
    served_once: BTreeSet<u64>,
    fired: BTreeMap<Kind, u64>,
    /// Nodes whose process has exited, with their restart times.
    down: BTreeMap<u64, Duration>,
    /// The call at which a disk will fail.
    armed: BTreeMap<u64, (u64, Kind)>,
    over: bool,
    rebuilding: bool,
    /// Whether clients currently issue only reads.
    only_reads: bool,
    /// Whether clients currently issue no requests.
    idle: bool,
    next_replica: u64,
}

impl Cluster {
    pub(crate) fn new(around: Surroundings) -> Arc<Self> {
        let nodes = (1..=around.plan.nodes).map(|id| (id, Node::new(id, &around.plan))).collect();
        let state = State { nodes, next_replica: 100, ..State::default() };
        Arc::new(Cluster { around, state: Mutex::new(state) })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    /// Starts all nodes and creates all groups.
    pub(crate) async fn bootstrap(self: &Arc<Self>) {
        for node in 1..=self.around.plan.nodes {
            self.lock().nodes.get_mut(&node).expect("the node exists").start(&self.around);
        }
        let members: BTreeMap<ReplicaId, NodeId> =
            (1..=self.around.plan.nodes).map(|id| (ReplicaId(id), NodeId(id))).collect();
        for group in 1..=self.around.plan.shards {
            // Wait until the process has started the replica.
            let running = loop {
                match self.running(Spot { node: 1, group }) {
                    Some(running) => break running,
                    None => SimulatedRuntime::sleep(POLL_INTERVAL).await,
                }
            };
            let Some(raft) = running.raft() else { continue };
            if let Err(error) = raft.initialize(members.clone()).await {
                let reason = format!("failed to create the group: {error}");
                self.around.oracle.see(Spot { node: 1, group }, Seen::Failed { reason });
            }
        }
        let this = self.clone();
        life::spawn(None, Box::pin(async move { this.supervise().await }));
    }

    pub(crate) fn running(&self, at: Spot) -> Option<Running> {
        let state = self.lock();
        let process = state.nodes.get(&at.node)?.process.as_ref()?;
        process.shards().get(&at.group).cloned()
    }

    pub(crate) fn all_running(&self) -> Vec<(Spot, Running)> {
        let state = self.lock();
        let mut all = Vec::new();
        for (id, node) in &state.nodes {
            for (group, running) in node.process.iter().flat_map(super::node::Process::shards) {
                all.push((Spot { node: *id, group }, running));
            }
        }
        all
    }

    /// Returns the replica that reports serving a group.
    pub(crate) fn serving(&self, group: u64) -> Option<(u64, Running)> {
        let all = self.all_running().into_iter().filter(|(at, _)| at.group == group);
        let mut serving = all.filter(|(_, running)| running.status().role == Role::Serving);
        serving.next().map(|(at, running)| (at.node, running))
    }

    /// Returns the time since which the same replica has been serving a group and reachable by clients.
    pub(crate) fn serving_since(&self, group: u64) -> Option<Duration> {
        self.lock().serving.get(&group).map(|(_, since)| *since)
    }

    /// Counts the time for which a node has been serving from now.
    pub(crate) fn interrupt_serving(&self, id: u64) {
        self.lock().serving.retain(|_, (node, _)| *node != id);
    }

    /// Restarts failed nodes and records the serving replicas until the simulation ends.
    async fn supervise(self: Arc<Self>) {
        let mut rounds = 0_u64;
        loop {
            SimulatedRuntime::sleep(POLL_INTERVAL).await;
            rounds += 1;
            let mut state = self.lock();
            if state.over {
                return;
            }
            self.end_failed(&mut state);
            self.restart_due(&mut state);
            self.note_serving(&mut state);
            if rounds.is_multiple_of(2) && !state.idle {
                state.nodes.values().filter_map(|node| node.process.as_ref()).for_each(|p| p.probe());
            }
            if rounds.is_multiple_of(25) {
                disk_watch::check(&state.nodes);
            }
            let armed = state.armed.clone();
            for (node, (call, kind)) in armed {
                if state.nodes[&node].disk.calls() >= call {
                    state.armed.remove(&node);
                    *state.fired.entry(kind).or_default() += 1;
                }
            }
        }
    }

    fn end_failed(&self, state: &mut State) {
        let failed: Vec<(u64, String)> = state
            .nodes
            .values()
            .filter_map(|node| {
                let process = node.process.as_ref()?;
                let gone = || node.disk.is_dark().then(|| "power lost".to_owned());
                Some((node.id, process.failure().or_else(gone)?))
            })
            .collect();
        for (id, reason) in failed {
            let node = state.nodes.get_mut(&id).expect("the node exists");
            self.around.oracle.note(|| format!("node {id} exits: {reason}"));
            // A panic is always a bug, regardless of disk faults.
            if !node.tainted || reason.contains("panicked") {
                self.around.oracle.see(Spot { node: id, group: 0 }, Seen::Failed { reason });
            }
            let power = if node.disk.is_dark() { Power::Lost } else { Power::Kept };
            node.stop(&self.around, power);
            state.down.insert(id, world::now() + RESTART_AFTER);
        }
    }

    fn restart_due(&self, state: &mut State) {
        let now = world::now();
        let due: Vec<u64> = state.down.iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id).collect();
        for id in due {
            state.down.remove(&id);
            self.around.oracle.note(|| format!("node {id} starts"));
            let node = state.nodes.get_mut(&id).expect("the node exists");
            if node.process.is_none() {
                node.start(&self.around);
            }
            for (from, to) in &state.blocked {
                if *from == id || *to == id {
                    self.around.network.block(&name(*from), &name(*to));
                }
            }
        }
    }

    fn note_serving(&self, state: &mut State) {
        let now = world::now();
        for group in 1..=self.around.plan.shards {
            let serving = state.nodes.values().find(|node| {
                node.process.as_ref().is_some_and(|process| {
                    let shards = process.shards();
                    let running = shards.get(&group);
                    !process.life.is_frozen()
                        && !process.life.disk_hangs()
                        && running.is_some_and(Running::must_answer)
                })
            });
            let serving = serving.map(|node| node.id);
            let before = state.serving.get(&group).map(|(node, _)| *node);
            if serving != before {
                self.around.oracle.note(|| format!("group {group} is served by {serving:?}"));
                state.served_once.extend(serving.map(|_| group));
                match serving {
                    Some(node) => state.serving.insert(group, (node, now)),
                    None => state.serving.remove(&group),
                };
            }
        }
    }

    /// Counts a fault.
    pub(crate) fn fired(&self, kind: Kind) {
        *self.lock().fired.entry(kind).or_default() += 1;
    }

    pub(crate) fn all_fired(&self) -> BTreeMap<Kind, u64> {
        self.lock().fired.clone()
    }

    /// Returns a uniformly random node.
    pub(crate) fn any_node(&self) -> u64 {
        world::between(1, self.around.plan.nodes)
    }

    /// Crashes a process, which restarts after `away`. Returns whether it was running.
    pub(crate) fn crash(&self, id: u64, power: Power, away: Duration) -> bool {
        let mut state = self.lock();
        let node = state.nodes.get_mut(&id).expect("the node exists");
        let ran = node.process.is_some();
        if ran {
            node.stop(&self.around, power);
            state.down.insert(id, world::now() + away);
        }
        ran
    }

    /// Applies `change` to a node if its process is running.
    pub(crate) fn with_node<T>(&self, id: u64, change: impl FnOnce(&mut Node) -> T) -> Option<T> {
        let mut state = self.lock();
        let node = state.nodes.get_mut(&id).filter(|node| node.process.is_some())?;
        Some(change(node))
    }

    /// Returns the life of a node's process, if it is running.
    pub(crate) fn life(&self, id: u64) -> Option<Arc<life::Life>> {
        self.with_machine(id, |node| node.process.as_ref().map(|process| process.life.clone()))
    }

    /// Sets the wall clock offset of a node, in nanoseconds, whether or not its process is running.
    pub(crate) fn set_clock(&self, id: u64, offset: i64) {
        self.around.oracle.see(Spot { node: id, group: 0 }, Seen::ClockSet { offset });
        let mut state = self.lock();
        let node = state.nodes.get_mut(&id).expect("the node exists");
        node.wall_offset = offset;
        node.process.iter().for_each(|process| process.life.set_wall_offset(offset));
    }

    /// Restricts all clients to reads, or lifts the restriction. Returns whether the setting changed.
    pub(crate) fn hold_writes(&self, only_reads: bool) -> bool {
        std::mem::replace(&mut self.lock().only_reads, only_reads) != only_reads
    }

    /// Returns whether clients currently issue only reads.
    pub(crate) fn only_reads(&self) -> bool {
        self.lock().only_reads
    }

    /// Pauses or resumes all client requests. Returns whether the setting changed.
    pub(crate) fn hold_requests(&self, idle: bool) -> bool {
        std::mem::replace(&mut self.lock().idle, idle) != idle
    }

    /// Returns whether client requests are paused.
    pub(crate) fn is_idle(&self) -> bool {
        self.lock().idle
    }

    /// Blocks all messages from one node to another.
    pub(crate) fn block(&self, from: u64, to: u64) {
        if self.lock().blocked.insert((from, to)) {
            self.around.network.block(&name(from), &name(to));
        }
    }

    pub(crate) fn unblock(&self, ways: &[(u64, u64)]) {
        for (from, to) in ways {
            if self.lock().blocked.remove(&(*from, *to)) {
                self.around.network.unblock(&name(*from), &name(*to));
            }
        }
    }

    /// Makes a disk fail a few calls from now.
    pub(crate) fn arm(&self, id: u64, kind: Kind, fault: odgm_storage::disk::Fault) {
        let mut state = self.lock();
        let Some(node) = state.nodes.get_mut(&id).filter(|node| node.process.is_some()) else { return };
        node.tainted = true;
        let call = node.disk.calls() + world::between(1, 30);
        node.disk.fail_at(call, fault);
        state.armed.insert(id, (call, kind));
    }

    /// Removes the capacity limit of a node's disk, whether or not its process is running.
    pub(crate) fn free_disk(&self, id: u64) {
        self.lock().nodes.get_mut(&id).expect("the node exists").set_free_space(None);
    }

    /// Begins a rebuild; only one runs at a time. Returns the old and new ids of the replicas.
    pub(crate) fn begin_rebuild(&self, id: u64) -> Option<(u64, u64)> {
        let mut state = self.lock();
        let all_run = state.nodes.values().all(|node| node.process.is_some());
        let served_once = state.served_once.len() as u64 == self.around.plan.shards;
        if state.rebuilding || !all_run || !served_once {
            return None;
        }
        let fresh = state.next_replica;
        let node = state.nodes.get_mut(&id).expect("the node exists");
        let old = node.replica;
        let new = if planted(Bug::ReuseReplicaId) { old } else { fresh };
        node.stop(&self.around, Power::Lost);
        node.wipe(&self.around, new);
        state.next_replica += 1;
        state.rebuilding = true;
        state.down.insert(id, world::now() + Duration::from_millis(world::between(1, 500)));
        Some((old, new))
    }

    /// Begins a restore. It counts as a rebuild, because a group survives the loss of only one disk at a
    /// time.
    pub(crate) fn begin_restore(&self) -> bool {
        let mut state = self.lock();
        state.served_once.len() as u64 == self.around.plan.shards
            && !std::mem::replace(&mut state.rebuilding, true)
    }

    /// Applies `change` to a node, whether or not its process is running.
    pub(crate) fn with_machine<T>(&self, id: u64, change: impl FnOnce(&mut Node) -> T) -> T {
        change(self.lock().nodes.get_mut(&id).expect("the node exists"))
    }

    pub(crate) fn end_rebuild(&self) {
        self.lock().rebuilding = false;
    }

    pub(crate) fn is_rebuilding(&self) -> bool {
        self.lock().rebuilding
    }

    /// Clears all faults.
    pub(crate) fn heal(&self) {
        let mut state = self.lock();
        state.blocked.clear();
        state.armed.clear();
        self.around.network.heal();
        self.around.front.heal();
        self.around.network.set_faults(odgm_transport::sim::Faults::default());
        self.around.front.set_faults(odgm_transport::sim::Faults::default());
        let now = world::now();
        state.down.values_mut().for_each(|at| *at = (*at).min(now + Duration::from_millis(100)));
        for node in state.nodes.values_mut() {
            node.set_free_space(None);
            node.disk.clear_fault();
            if let Some(process) = &node.process {
                process.disk_delay.store(0, std::sync::atomic::Ordering::Relaxed);
                process.life.thaw();
                process.life.set_disk_hangs(false);
            }
        }
    }

    /// Stops the supervision and all nodes.
    pub(crate) fn finish(&self) {
        let mut state = self.lock();
        state.over = true;
        let State { nodes, .. } = &mut *state;
        for node in nodes.values_mut() {
            node.stop(&self.around, Power::Kept);
        }
    }
}
