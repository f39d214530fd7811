//! Faults that a leader's lease must withstand: late replies, a machine whose clocks stop, and nodes with
//! different timeouts.

use std::sync::Arc;
use std::time::Duration;

use openraft_rt::AsyncRuntime;

use super::cluster::Cluster;
use super::fault_kind::Kind;
use super::life::{self, Stopped};
use super::node::Power;
use super::runtime::SimulatedRuntime;
use super::world;

type Ways = Vec<(u64, u64)>;

/// Sleeps for a random number of milliseconds, but not past `until`.
async fn pass(low: u64, high: u64, until: Duration) {
    let span = Duration::from_millis(world::between(low, high));
    SimulatedRuntime::sleep(span.min(until.saturating_sub(world::now()))).await;
}

/// Returns the node that serves a random group, with its inbound and outbound links.
fn leader(cluster: &Cluster) -> Option<(u64, Ways, Ways)> {
    let (leader, _) = cluster.serving(world::between(1, cluster.around.plan.shards))?;
    let others = (1..=cluster.around.plan.nodes).filter(|node| *node != leader);
    let (inbound, outbound) = others.map(|other| ((other, leader), (leader, other))).unzip();
    Some((leader, inbound, outbound))
}

fn block(cluster: &Cluster, ways: &[(u64, u64)]) {
    ways.iter().for_each(|(from, to)| cluster.block(*from, *to));
}

/// Delays the replies to a leader, and soon afterwards its outgoing messages. Shortly before the others elect
/// a new leader, delivers the delayed replies, one follower at a time.
pub(super) async fn hold_answers(cluster: &Arc<Cluster>, until: Duration) {
    let Some((_, inbound, outbound)) = leader(cluster) else { return };
    cluster.fired(Kind::HeldAnswers);
    block(cluster, &inbound);
    pass(20, 150, until).await;
    block(cluster, &outbound);
    pass(700, 950, until).await;
    for way in inbound.chunks(1) {
        cluster.unblock(way);
        pass(1, 2, until).await;
        block(cluster, way);
        pass(1, 40, until).await;
    }
    pass(400, 800, until).await;
    cluster.unblock(&inbound);
    cluster.unblock(&outbound);
}

/// Suspends a leader's machine and restores its network some time after it resumes. If reads must not depend
/// on any clock, the machine is instead paused like a virtual machine, so its uptime stops as well.
pub(super) async fn suspend(cluster: &Arc<Cluster>, until: Duration) {
    let Some((leader, inbound, outbound)) = leader(cluster) else { return };
    block(cluster, &inbound);
    // Some replies are in flight when the machine stops.
    pass(0, 30, until).await;
    let life = cluster.with_node(leader, |node| node.process.as_ref().map(|process| process.life.clone()));
    let Some(life) = life.flatten() else { return cluster.unblock(&inbound) };
    let is_paused = cluster.around.plan.suspend_stops_uptime();
    life.suspend(if is_paused { Stopped::AllClocks } else { Stopped::MonotonicClock });
    cluster.fired(Kind::Suspend);
    block(cluster, &outbound);
    let cluster = cluster.clone();
    let resume = async move {
        pass(200, 2_500, until).await;
        life.thaw();
        pass(1, 300, until).await;
        cluster.unblock(&inbound);
        pass(1, 100, until).await;
        cluster.unblock(&outbound);
    };
    life::spawn(None, Box::pin(resume));
}

/// Cuts a leader off from followers that have different timeouts. In half of the cases the followers restart
/// and choose new timeouts.
pub(super) async fn mix_timing(cluster: &Arc<Cluster>, until: Duration) {
    let Some((leader, inbound, outbound)) = leader(cluster) else { return };
    cluster.fired(Kind::MixedTiming);
    // With a long election timeout, the leader stays in office through successive cuts, although it cannot commit.
    cluster.interrupt_serving(leader);
    block(cluster, &inbound);
    block(cluster, &outbound);
    if world::one_in(2) {
        for (follower, _) in &inbound {
            cluster.crash(*follower, Power::Kept, Duration::from_millis(world::between(1, 20)));
        }
    }
    pass(1_000, 2_000, until).await;
    cluster.unblock(&inbound);
    cluster.unblock(&outbound);
}
