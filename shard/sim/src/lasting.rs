//! Faults that do not end: a minority of the nodes fails in several ways at once, and replicas on the other nodes may
//! be damaged too. A client that knows all nodes and starts at a bad one must be served while this lasts.
//!
//! Simulated sessions form a mesh, so a client that is connected to a node is a session that shares that node's cuts.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use odgm_checker::history::{Action, Wanted};
use odgm_shard_client::failover::{Check, Failover, PROBE_INTERVAL, Step};
use odgm_shard_server::cluster::Replication;
use odgm_shard_server::planted::{Bug, planted};
use odgm_storage::composite::Damage;
use openraft_rt::AsyncRuntime;

use super::client::{Client, session_name};
use super::cluster::Cluster;
use super::facts::{Seen, Spot};
use super::fault_kind::Kind;
use super::node::Power;
use super::runtime::SimulatedRuntime;
use super::surroundings::name;
use super::{damage, world};

/// The time within which a healthy majority serves a write and a read: a stall is detected in 6 s, and a repair, an
/// election and the move of the client follow.
const BOUND: Duration = Duration::from_secs(20);
/// Added to the number of a node to give the number of its client.
const CLIENTS: u64 = 10;

#[derive(Debug, Clone, Copy)]
enum Fault {
    HungDisk,
    Killed,
    Frozen,
    CutOff,
    CutFromLeader,
    ClientPortCut,
}

/// Injects the faults, waits until every group has served, and heals the cluster.
pub(super) async fn run(cluster: &Arc<Cluster>) {
    let plan = &cluster.around.plan;
    let clients = |group| {
        Vec::from_iter((1..=plan.nodes).map(|node| Client::new(cluster.clone(), group, CLIENTS + node)))
    };
    let groups: Vec<_> = (1..=plan.shards).map(clients).collect();
    let (mut nodes, leader) = (world::shuffled(plan.nodes), cluster.serving(1).map(|(node, _)| node));
    if world::one_in(2) {
        nodes.sort_by_key(|node| Some(*node) != leader);
    }
    let (bad, healthy) = nodes.split_at(nodes.len() / 2);
    bad.iter().for_each(|node| fail(cluster, *node, leader));
    for group in (1..=plan.shards).filter(|_| plan.kind == Replication::Raft && world::one_in(2)) {
        healthy[1..].iter().for_each(|node| damage::inflict(cluster, *node, group, Damage::Data));
    }
    cluster.fired(Kind::Lasting);
    let first = usize::try_from(bad[0] - 1).unwrap_or(0);
    let served = join_all(
        groups.iter().map(|clients| SimulatedRuntime::timeout(BOUND, write_and_read(clients, first))),
    )
    .await;
    for (group, served) in (1..).zip(served) {
        let seen = if served.is_ok() { Seen::Served } else { Seen::Unserved { waited: BOUND } };
        cluster.around.oracle.see(Spot { node: 0, group }, seen);
    }
    cluster.heal();
}

fn fail(cluster: &Cluster, node: u64, leader: Option<u64>) {
    let all = || 1..=cluster.around.plan.nodes;
    let cut_clients = |other: u64| {
        for group in 1..=cluster.around.plan.shards {
            for (from, to) in [(node, other), (other, node)] {
                cluster.around.front.partition(&[&session_name(group, CLIENTS + from)], &[&name(to)]);
            }
        }
    };
    let cut = |other: u64| {
        cluster.block(node, other);
        cluster.block(other, node);
        cut_clients(other);
    };
    let fault = [
        Fault::HungDisk,
        Fault::Killed,
        Fault::Frozen,
        Fault::CutOff,
        Fault::CutFromLeader,
        Fault::ClientPortCut,
    ][usize::try_from(world::below(6)).unwrap_or(0)];
    cluster.around.oracle.note(|| format!("node {node} for good: {fault:?}"));
    match fault {
        Fault::HungDisk => damage::hang_disk(cluster, node),
        Fault::Killed => {
            all().for_each(cut_clients);
            cluster.crash(node, Power::Lost, 2 * BOUND);
        }
        Fault::Frozen => {
            all().for_each(cut);
            cluster.life(node).inspect(|life| life.freeze());
        }
        Fault::CutOff => all().filter(|other| *other != node).for_each(cut),
        Fault::CutFromLeader => leader.into_iter().filter(|other| *other != node).for_each(cut),
        Fault::ClientPortCut => all().filter(|other| *other != node).for_each(cut_clients),
    }
}

/// Uses one client per node, and moves between them as the shipped client does.
async fn write_and_read(clients: &[Client], first: usize) {
    let mut failover = Failover::new(first);
    for action in [Action::Put { value: "lasting".to_owned(), condition: Wanted::Nothing }, Action::Read] {
        while !clients[failover.current()].is_served(&action).await {
            let mut check = Check::new(world::now());
            loop {
                let probed = match failover.step(&check, world::now()) {
                    Step::Stay | Step::Move(_) => break,
                    Step::ProbeAll if !planted(Bug::StayOnBadNode) => 0..clients.len(),
                    Step::ProbeAll | Step::ProbeCurrent => failover.current()..failover.current() + 1,
                };
                let sent = world::now();
                let probe = |at: usize| async move {
                    clients[at].is_served(&Action::Read).await.then(|| (at, world::now()))
                };
                let replies =
                    join_all(probed.map(|at| SimulatedRuntime::timeout(PROBE_INTERVAL, probe(at)))).await;
                replies
                    .into_iter()
                    .flatten()
                    .flatten()
                    .for_each(|(at, answered)| check.served(at, sent, answered));
                SimulatedRuntime::sleep((sent + PROBE_INTERVAL).saturating_sub(world::now())).await;
            }
        }
    }
}
