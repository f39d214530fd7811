//! Fault injection. The faults of a run start one after another and may overlap.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use odgm_shard_protocol::object::{NodeId, ReplicaId};
use odgm_shard_server::cluster::ReplicaRecord;
use odgm_shard_server::supervision::reconfigure;
use odgm_storage::disk::Fault;
use odgm_transport::sim::{Faults, Scope};
use openraft_rt::AsyncRuntime;

use super::cluster::Cluster;
use super::facts::Spot;
use super::fault_kind::Kind;
use super::node::Power;
use super::runtime::SimulatedRuntime;
use super::surroundings::name;
use super::{damage, lease_faults, life, restore, transfers, world};

/// One hour in nanoseconds.
const HOUR: i64 = 3_600_000_000_000;

fn ms(low: u64, high: u64) -> Duration {
    Duration::from_millis(world::between(low, high))
}

/// Injects faults until `until`.
pub(crate) async fn run(cluster: Arc<Cluster>, until: Duration) {
    let kinds = cluster.around.plan.faults.clone();
    set_network(&cluster, &kinds);
    let pace = u64::try_from(cluster.around.plan.pace.as_millis()).unwrap_or(500);
    while world::now() < until && !kinds.is_empty() {
        SimulatedRuntime::sleep(ms(1, 2 * pace)).await;
        let kind = kinds[usize::try_from(world::below(kinds.len() as u64)).unwrap_or(0)];
        cluster.around.oracle.note(|| format!("fault {kind:?}"));
        strike(&cluster, kind, until).await;
    }
}

/// Spawns a background task, which must undo its fault before the fault phase ends.
fn spawn_background(task: impl Future<Output = ()> + Send + 'static) {
    life::spawn(None, Box::pin(task));
}

async fn wait_at_most(span: Duration, until: Duration) {
    SimulatedRuntime::sleep(span.min(until.saturating_sub(world::now()))).await;
}

async fn strike(cluster: &Arc<Cluster>, kind: Kind, until: Duration) {
    let node = cluster.any_node();
    match kind {
        Kind::Latency | Kind::Loss | Kind::Duplication | Kind::Reordering => {
            set_network(cluster, &cluster.around.plan.faults);
        }
        Kind::Partition | Kind::AsymmetricPartition | Kind::PartialPartition => {
            cut(cluster, kind, node, until);
        }
        Kind::PowerLoss => power_loss(cluster, node).await,
        Kind::TornWrite => cluster.arm(node, kind, Fault::PowerLoss),
        Kind::DiskError => cluster.arm(node, kind, Fault::Io),
        Kind::Kill => {
            // A supervisor restarts the process at once, or an operator does so later.
            let away = if world::one_in(2) { ms(1, 50) } else { ms(50, 2_000) };
            kill(cluster, node, kind, away);
        }
        // The clock rate is fixed for the life of a process, so changing it takes a restart.
        Kind::ClockDrift => kill(cluster, node, kind, ms(1, 100)),
        Kind::KillAll => kill_all(cluster),
        Kind::Pause => pause(cluster, node, until),
        Kind::ClockJump => clock_jump(cluster, node),
        Kind::DiskFull => disk_full(cluster, node, until),
        Kind::SlowDisk => slow_disk(cluster, node, until),
        Kind::Transfer if world::one_in(2) => transfers::under_faults(cluster.clone()).await,
        Kind::Transfer => spawn_background(transfers::under_faults(cluster.clone())),
        Kind::HungDisk => damage::hang_disk(cluster, node),
        Kind::Damage => spawn_background(damage::minorities(cluster.clone())),
        Kind::SlowTransfer | Kind::Lasting => {}
        Kind::Snapshot => snapshot(cluster, node),
        Kind::LeaderCutOff => cut_off_leader(cluster, until),
        Kind::ClockSet => clock_set(cluster, node, until),
        Kind::Idle => idle(cluster, until),
        Kind::HeldAnswers => lease_faults::hold_answers(cluster, until).await,
        Kind::MixedTiming => lease_faults::mix_timing(cluster, until).await,
        Kind::Suspend => lease_faults::suspend(cluster, until).await,
        Kind::RestoredVolume => spawn_background(restore::restore_volume(cluster.clone(), node, until)),
        Kind::Rebuild => {
            if let Some((old, new)) = cluster.begin_rebuild(node) {
                cluster.fired(kind);
                spawn_background(rebuild(cluster.clone(), node, old, new));
            }
        }
    }
}

/// Splits the nodes into two sides, cuts one node off in one direction, or cuts two nodes off from each
/// other.
fn cut(cluster: &Arc<Cluster>, kind: Kind, node: u64, until: Duration) {
    let ways = match kind {
        Kind::AsymmetricPartition => {
            let outwards = world::one_in(2);
            ways(cluster, |from, to| if outwards { from == node } else { to == node })
        }
        Kind::PartialPartition => {
            let other = cluster.any_node();
            ways(cluster, |from, to| (from, to) == (node, other) || (from, to) == (other, node))
        }
        _ => {
            let others = (1..=cluster.around.plan.nodes).filter(|_| world::one_in(2));
            let side: BTreeSet<u64> = others.chain([node]).collect();
            ways(cluster, |from, to| side.contains(&from) != side.contains(&to))
        }
    };
    block(cluster, kind, ways, until);
}

/// Injects a scenario that a lease must withstand: one follower campaigns because it cannot hear the leader,
/// and the followers that granted the lease come back from a restart when the leader is no longer reachable.
/// Until then nothing is written, and maintenance has recorded what was published, because a replica that
/// lacks an entry cannot be elected.
fn cut_off_leader(cluster: &Arc<Cluster>, until: Duration) {
    let group = world::between(1, cluster.around.plan.shards);
    let (Some((leader, _)), other) = (cluster.serving(group), cluster.any_node()) else { return };
    if leader == other || !cluster.hold_writes(true) {
        return;
    }
    cluster.fired(Kind::LeaderCutOff);
    let first = ways(cluster, |from, to| (from, to) == (leader, other) || (from, to) == (other, leader));
    let rest: Vec<_> = ways(cluster, |from, to| from == leader || to == leader)
        .into_iter()
        .filter(|way| !first.contains(way))
        .collect();
    let (cluster, settle_time, campaign, gone) =
        (cluster.clone(), ms(1_050, 1_200), ms(900, 1_500), ms(300, 1_000));
    spawn_background(async move {
        wait_at_most(settle_time, until).await;
        first.iter().for_each(|(from, to)| cluster.block(*from, *to));
        wait_at_most(campaign, until).await;
        rest.iter().for_each(|(from, to)| cluster.block(*from, *to));
        for node in (1..=cluster.around.plan.nodes).filter(|node| ![leader, other].contains(node)) {
            cluster.crash(node, Power::Kept, ms(1, 20));
        }
        cluster.hold_writes(false);
        wait_at_most(gone, until).await;
        cluster.unblock(&first);
        cluster.unblock(&rest);
    });
}

fn kill(cluster: &Arc<Cluster>, node: u64, kind: Kind, away: Duration) {
    if cluster.crash(node, Power::Kept, away) {
        cluster.fired(kind);
    }
}

fn kill_all(cluster: &Arc<Cluster>) {
    let power = if world::one_in(2) { Power::Lost } else { Power::Kept };
    for node in 1..=cluster.around.plan.nodes {
        cluster.crash(node, power, ms(1, 500));
    }
    cluster.fired(Kind::KillAll);
}

/// Makes the wall clock of any node jump. The nodes may even end up agreeing on a wrong time.
fn clock_jump(cluster: &Arc<Cluster>, node: u64) {
    let jump = i64::try_from(world::between(1, 120_000)).unwrap_or(0) * 1_000_000;
    let offset = if world::one_in(2) { jump } else { -jump };
    if cluster.with_node(node, |_| ()).is_some() {
        cluster.set_clock(node, offset);
        cluster.fired(Kind::ClockJump);
    }
}

/// Holds back all requests for a while. Other faults are still injected meanwhile.
fn idle(cluster: &Arc<Cluster>, until: Duration) {
    if !cluster.hold_requests(true) {
        return;
    }
    let cluster = cluster.clone();
    spawn_background(async move {
        wait_at_most(ms(300, 3_000), until).await;
        if cluster.all_running().iter().any(|(_, running)| running.hibernates()) {
            cluster.fired(Kind::Idle);
        }
        cluster.hold_requests(false);
    });
}

/// Simulates what NTP does to a machine whose hardware clock is set to another time zone.
fn clock_set(cluster: &Arc<Cluster>, node: u64, until: Duration) {
    let nodes: Vec<u64> =
        if world::one_in(2) { vec![node] } else { (1..=cluster.around.plan.nodes).collect() };
    let offset = if world::one_in(4) { -HOUR } else { HOUR };
    nodes.iter().for_each(|node| cluster.set_clock(*node, offset));
    cluster.fired(Kind::ClockSet);
    let (cluster, span) = (cluster.clone(), ms(50, 3_000));
    spawn_background(async move {
        wait_at_most(span, until).await;
        nodes.iter().for_each(|node| cluster.set_clock(*node, 0));
    });
}

fn slow_disk(cluster: &Arc<Cluster>, node: u64, until: Duration) {
    let set = move |cluster: &Cluster, micros: u64| {
        cluster.with_node(node, |node| {
            node.process.iter().for_each(|process| process.disk_delay.store(micros, Ordering::Relaxed));
        })
    };
    if set(cluster, world::between(5_000, 300_000)).is_none() {
        return;
    }
    cluster.fired(Kind::SlowDisk);
    let (cluster, span) = (cluster.clone(), ms(50, 2_000));
    spawn_background(async move {
        wait_at_most(span, until).await;
        // `None` if the process has exited; the next process starts with a disk of normal speed.
        let _ = set(&cluster, 0);
    });
}

fn snapshot(cluster: &Arc<Cluster>, node: u64) {
    let group = world::between(1, cluster.around.plan.shards);
    let Some(running) = cluster.running(Spot { node, group }) else { return };
    let cluster = cluster.clone();
    spawn_background(async move {
        let Some(raft) = running.raft() else { return };
        if running.in_process(raft.snapshot()).await.is_ok() {
            cluster.fired(Kind::Snapshot);
        }
    });
}

/// Chooses the network faults that apply from now on.
fn set_network(cluster: &Arc<Cluster>, kinds: &[Kind]) {
    let mut faults = Faults { scope: Scope::Publications, ..Faults::default() };
    let has = |kind: Kind| {
        let chosen = kinds.contains(&kind) && world::one_in(2);
        if chosen {
            cluster.fired(kind);
        }
        chosen
    };
    if has(Kind::Latency) {
        faults.latency = Duration::from_micros(world::between(100, 5_000))..=ms(5, 150);
    }
    let part = |most: u64| world::between(1, most) as f64 / 1_000.0;
    if has(Kind::Loss) {
        faults.loss = part(200);
    }
    if has(Kind::Duplication) {
        faults.duplicate = part(300);
    }
    if has(Kind::Reordering) {
        faults.reorder = part(300);
    }
    cluster.around.front.set_faults(Faults { latency: faults.latency.clone(), ..Faults::default() });
    cluster.around.network.set_faults(faults);
}

fn ways(cluster: &Arc<Cluster>, cut: impl Fn(u64, u64) -> bool) -> Vec<(u64, u64)> {
    let nodes = 1..=cluster.around.plan.nodes;
    let all = nodes.clone().flat_map(|from| nodes.clone().map(move |to| (from, to)));
    all.filter(|(from, to)| from != to && cut(*from, *to)).collect()
}

fn block(cluster: &Arc<Cluster>, kind: Kind, ways: Vec<(u64, u64)>, until: Duration) {
    if ways.is_empty() {
        return;
    }
    ways.iter().for_each(|(from, to)| cluster.block(*from, *to));
    cluster.fired(kind);
    let (cluster, span) = (cluster.clone(), ms(50, 4_000));
    spawn_background(async move {
        wait_at_most(span, until).await;
        cluster.unblock(&ways);
    });
}

/// Cuts the power of a node, either now or shortly after it has queued a vote, which is the most critical
/// moment.
async fn power_loss(cluster: &Arc<Cluster>, node: u64) {
    if world::one_in(2) {
        let voted = cluster.around.oracle.next_vote(node);
        // If the node does not vote in time, cut the power anyway.
        let _ = SimulatedRuntime::timeout(ms(10, 1_000), voted).await;
        SimulatedRuntime::sleep(Duration::from_micros(world::between(1, 1_500))).await;
    }
    if cluster.crash(node, Power::Lost, ms(1, 2_000)) {
        cluster.fired(Kind::PowerLoss);
    }
}

fn pause(cluster: &Arc<Cluster>, node: u64, until: Duration) {
    let frozen = cluster.with_node(node, |node| {
        let life = node.process.as_ref().map(|process| process.life.clone());
        life.iter().for_each(|life| life.freeze());
        life
    });
    let Some(Some(life)) = frozen else { return };
    cluster.fired(Kind::Pause);
    // Messages sent to the node wait in its kernel until the links time out.
    let ways = ways(cluster, |from, to| from == node || to == node);
    ways.iter().for_each(|(from, to)| cluster.block(*from, *to));
    let (cluster, span) = (cluster.clone(), ms(50, 3_000));
    spawn_background(async move {
        wait_at_most(span, until).await;
        cluster.unblock(&ways);
        life.thaw();
    });
}

fn disk_full(cluster: &Arc<Cluster>, node: u64, until: Duration) {
    let filled = cluster.with_node(node, |node| node.set_free_space(Some(world::below(64 << 10))));
    if filled.is_none() {
        return;
    }
    cluster.fired(Kind::DiskFull);
    let (cluster, span) = (cluster.clone(), ms(200, 3_000));
    spawn_background(async move {
        wait_at_most(span, until).await;
        cluster.free_disk(node);
    });
}

/// Repairs a node that lost its disk as an operator would: a new replica is added as a learner and replaces
/// the old one.
async fn rebuild(cluster: Arc<Cluster>, node: u64, old: u64, new: u64) {
    let record = |id| ReplicaRecord {
        replica: ReplicaId(cluster.with_machine(id, |node| node.replica)),
        node: NodeId(id),
    };
    let wanted: Vec<_> = (1..=cluster.around.plan.nodes).map(record).collect();
    for group in 1..=cluster.around.plan.shards {
        loop {
            SimulatedRuntime::sleep(Duration::from_millis(100)).await;
            if old == new {
                break;
            }
            let Some((_, running)) = cluster.serving(group) else { continue };
            let Some(raft) = running.raft() else { continue };
            let is_complete = running.in_process(reconfigure(raft, &wanted, &wanted)).await.unwrap_or(false);
            if is_complete && raft.is_without(ReplicaId(old)) {
                break;
            }
        }
    }
    cluster.around.oracle.note(|| format!("{} is rebuilt", name(node)));
    cluster.end_rebuild();
}
