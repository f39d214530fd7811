//! Scripted faults, for timings that random ones rarely hit. They run in a healthy cluster, under all invariants.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use odgm_checker::history::{Action, Answer};
use odgm_shard_protocol::object::ReplicaId;
use odgm_storage::composite::Damage;
use odgm_transport::sim::{Faults, Scope};
use openraft_rt::AsyncRuntime;

use super::client::{Client, session_name};
use super::cluster::Cluster;
use super::facts::{Seen, Spot};
use super::node::Power;
use super::runtime::SimulatedRuntime;
use super::samples::{Delay, Sampler};
use super::surroundings::name;
use super::{damage, transfers, world};

/// The number of the client that publishes.
const PUBLISHER: u64 = 2;
const LATENCY: Duration = Duration::from_millis(20);
/// Time after which earlier transfers and exchanges have ended.
const CALM: Duration = Duration::from_secs(7);
const HOUR_NS: i64 = 3_600_000_000_000;

/// A scripted fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scenario {
    /// Leadership is transferred repeatedly under plain puts, and each time the messages of a later step are lost.
    LossAtEachStepOfATransfer,
    /// All messages between nodes are lost for this time after the last write, while their links stay open.
    LossAfterTheLastWrite(Duration),
    /// The disk of the serving replica hangs under plain puts, and resumes once another one has stored a newer value.
    DiskResumes,
    /// The serving replica is rebuilt while its wall clock is an hour behind, and then takes a write.
    RebuildWithAnEarlyClock,
    /// The leader is stopped for a repair while its transfer under plain puts waits for a slow link.
    RepairDuringATransfer,
    /// Like [`Scenario::RebuildWithAnEarlyClock`], while some messages are lost.
    LossyRebuildWithAnEarlyClock,
    /// The serving replica is rebuilt after a write that no other one has received.
    RebuildAfterAnUnsentWrite,
    /// A follower whose clock is an hour ahead receives a sample after a later command, and then leads.
    LateSampleWithAFastClock,
    /// A sample waits in a node that is frozen for a moment, and a later command overtakes it.
    SampleInAFrozenNode,
    /// A sample is delayed between the client ports of two nodes, and a later command overtakes it.
    SampleOnASlowLink,
    /// A follower whose clock is an hour ahead gets a sample and a later command in a snapshot, and then leads.
    SnapshotWithAFastClock,
    /// After all clocks were set back, a replica restarts, leads, sets a TTL, and hands over to one that kept running.
    RestartAfterClocksWereSetBack,
    /// Like [`Scenario::RestartAfterClocksWereSetBack`], but only the clock of one restarted replica is behind.
    RestartWithAnEarlyClock,
    /// The leader restarts with its clock an hour ahead, receives a sample before it hears its successor, and leads again.
    RestartWithAFastClock,
    /// Each node in turn hands its `mst` or `eventual` partitions over, stops and returns, under plain puts.
    RollingRestart,
    /// The serving node is frozen with a plain put unread, and resumes once another one has stored a newer value.
    NodeResumes {
        /// Whether its links to the other nodes stay open meanwhile.
        stays_connected: bool,
    },
}

pub(super) async fn run(cluster: &Arc<Cluster>, scenario: Scenario) {
    let client = Client::new(cluster.clone(), 1, PUBLISHER);
    lose_messages(cluster, Duration::ZERO).await;
    SimulatedRuntime::sleep(CALM).await;
    match scenario {
        Scenario::RollingRestart => transfers::rolling_restart(cluster).await,
        Scenario::LossAtEachStepOfATransfer => {
            for step in 0..16 {
                let loss = async {
                    SimulatedRuntime::sleep(LATENCY * step).await;
                    lose_messages(cluster, LATENCY).await;
                };
                join(transfers::transfer(cluster, 1, || drop(client.publish(None))), loss).await;
                SimulatedRuntime::sleep(CALM).await;
            }
        }
        Scenario::LossAfterTheLastWrite(time) => {
            client.publish(None);
            lose_messages(cluster, time).await;
        }
        Scenario::RepairDuringATransfer => repair_during_transfers(cluster, &client).await,
        Scenario::LateSampleWithAFastClock => Sampler::new(cluster).before_a_fast_clock_leads(false).await,
        Scenario::SnapshotWithAFastClock => Sampler::new(cluster).before_a_fast_clock_leads(true).await,
        Scenario::RestartAfterClocksWereSetBack => {
            for offset in [HOUR_NS, 0] {
                (1..=cluster.around.plan.nodes).for_each(|node| cluster.set_clock(node, offset));
                SimulatedRuntime::sleep(CALM).await;
                client.publish(None);
                SimulatedRuntime::sleep(CALM).await;
            }
            lead_after_a_restart(cluster, client, 0).await;
        }
        Scenario::RestartWithAnEarlyClock => lead_after_a_restart(cluster, client, -HOUR_NS).await,
        Scenario::RestartWithAFastClock => Sampler::new(cluster).before_a_fast_clock_catches_up().await,
        Scenario::SampleInAFrozenNode => Sampler::new(cluster).through_another_node(Delay::Frozen).await,
        Scenario::SampleOnASlowLink => Sampler::new(cluster).through_another_node(Delay::SlowLink).await,
        Scenario::DiskResumes => resume_disk(cluster, &client).await,
        Scenario::NodeResumes { stays_connected } => resume_node(cluster, &client, stays_connected).await,
        Scenario::RebuildAfterAnUnsentWrite => {
            let Some((node, _)) = cluster.serving(1) else { return };
            client.publish(None);
            lose_messages(cluster, LATENCY * 3).await;
            damage::inflict(cluster, node, 1, Damage::Data);
            SimulatedRuntime::sleep(CALM).await;
        }
        Scenario::RebuildWithAnEarlyClock | Scenario::LossyRebuildWithAnEarlyClock => {
            let Some((node, _)) = cluster.serving(1) else { return };
            cluster.set_clock(node, -HOUR_NS);
            damage::inflict(cluster, node, 1, Damage::Data);
            if scenario == Scenario::LossyRebuildWithAnEarlyClock {
                lose_part(cluster, 0.15, CALM).await;
                SimulatedRuntime::sleep(CALM * 3).await;
            }
            SimulatedRuntime::sleep(CALM).await;
            client.publish(None);
        }
    }
    cluster.heal();
}

async fn lose_messages(cluster: &Cluster, time: Duration) {
    lose_part(cluster, 1.0, time).await;
}

async fn lose_part(cluster: &Cluster, part: f64, time: Duration) {
    let faults =
        |loss| Faults { latency: LATENCY..=LATENCY, loss, scope: Scope::Publications, ..Faults::default() };
    cluster.around.network.set_faults(faults(part));
    SimulatedRuntime::sleep(time).await;
    cluster.around.network.set_faults(faults(0.0));
}

async fn repair_during_transfers(cluster: &Cluster, client: &Client) {
    for step in 0..8 {
        let Some((leader, _)) = cluster.serving(1) else { return };
        let other = leader % cluster.around.plan.nodes + 1;
        let slow_down = |latency| cluster.around.network.slow_down(&name(leader), &name(other), latency);
        slow_down(LATENCY * 30);
        let repair = async {
            SimulatedRuntime::sleep(LATENCY * 2 * step).await;
            damage::inflict(cluster, leader, 1, Damage::Data);
        };
        join(transfers::transfer(cluster, 1, || drop(client.publish(None))), repair).await;
        slow_down(Duration::ZERO);
        SimulatedRuntime::sleep(CALM).await;
    }
}

async fn lead_after_a_restart(cluster: &Cluster, mut client: Client, clock_offset: i64) {
    let Some((leader, _)) = cluster.serving(1) else { return };
    let others: Vec<u64> = (1..=cluster.around.plan.nodes).filter(|node| *node != leader).collect();
    // The others elect a leader before they receive an entry with the current time.
    let ways: Vec<_> = others.iter().flat_map(|other| [(leader, *other), (*other, leader)]).collect();
    for other in &others {
        cluster.crash(*other, Power::Kept, CALM * 2);
    }
    ways.iter().for_each(|(from, to)| cluster.block(*from, *to));
    cluster.set_clock(others[0], clock_offset);
    SimulatedRuntime::sleep(CALM * 3).await;
    cluster.unblock(&ways);
    SimulatedRuntime::sleep(CALM).await;
    let (object, ttl, began) = (client.lasting().object, CALM * 2, world::now());
    client.put_for(ttl, CALM).await;
    if let Some((_, running)) = cluster.serving(1) {
        running.transfer(vec![ReplicaId(cluster.with_machine(leader, |node| node.replica))]).await;
    }
    for (after, exists) in [(ttl - Duration::from_secs(1), true), (ttl + Duration::from_secs(2), false)] {
        SimulatedRuntime::sleep((began + after).saturating_sub(world::now())).await;
        let read = client.decide(object.as_str(), &Action::Read).await;
        if matches!(read, Some(Answer::Value { .. })) != exists {
            let what = format!("a key with a TTL of {ttl:?} reads as {read:?} after {after:?}");
            cluster.around.oracle.see(Spot { node: leader, group: 1 }, Seen::Stuck { what });
        }
    }
}

async fn resume_disk(cluster: &Cluster, client: &Client) {
    let serving = || cluster.serving(1).map(|(node, _)| node);
    let Some(node) = serving() else { return };
    damage::hang_disk(cluster, node);
    for _ in (0..1_000).take_while(|_| serving() == Some(node)) {
        client.publish(None);
        SimulatedRuntime::sleep(LATENCY).await;
    }
    SimulatedRuntime::sleep(LATENCY * 5).await;
    put_and_resume(cluster, client, node).await;
}

async fn resume_node(cluster: &Cluster, client: &Client, stays_connected: bool) {
    let Some((node, _)) = cluster.serving(1) else { return };
    cluster.with_node(node, |node| node.process.iter().for_each(|process| process.life.freeze()));
    client.publish(None);
    SimulatedRuntime::sleep(LATENCY * 5).await;
    // The client moves to another node.
    cluster.around.front.partition(&[&session_name(1, PUBLISHER)], &[&name(node)]);
    if !stays_connected {
        (1..=cluster.around.plan.nodes).for_each(|other| cluster.block(node, other));
    }
    SimulatedRuntime::sleep(CALM * 2).await;
    put_and_resume(cluster, client, node).await;
}

/// Checks that the puts that wait in `node` do not replace a later one.
async fn put_and_resume(cluster: &Cluster, client: &Client, node: u64) {
    let newest = client.publish(None);
    SimulatedRuntime::sleep(LATENCY * 2).await;
    cluster.heal();
    SimulatedRuntime::sleep(CALM).await;
    if client.published().await != Some(newest) {
        cluster.around.oracle.see(
            Spot { node, group: 1 },
            Seen::Stuck { what: "an earlier put replaced a later one".to_owned() },
        );
    }
}
