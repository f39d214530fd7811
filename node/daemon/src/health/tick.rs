//! The tick of a node. Each round takes one [`NodeSnapshot`] and acts on it: it stops the node after a storage
//! failure, updates the [`Readiness`] and the status, and logs changes.
//!
//! A round is synchronous and waits for neither the disk nor the network. Tasks that do wait run separately,
//! and leave their results in the context.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use odgm_shard_protocol::object::GroupId;
use odgm_storage::composite::{Health, Status};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::uptime;

use super::changes::Changes;
use super::isolation::Isolation;
use super::outages::OutageLog;
use super::readiness_log::ReadinessLog;
use crate::config::WithoutMajority;
use crate::context::NodeContext;
use crate::disk::storage_health;
use crate::health::checks;
use crate::health::snapshot::NodeSnapshot;
use crate::member::Failure;
use crate::reports::readiness::Readiness;

/// Interval between rounds on a node without replicas.
const INTERVAL: Duration = Duration::from_millis(100);
/// The same, while a caller is waiting for the node to become ready.
const AWAITED_INTERVAL: Duration = Duration::from_millis(20);
/// Added to the interval for each replica, because a round visits all of them.
const PER_REPLICA: Duration = Duration::from_millis(2);
/// Upper limit of the interval.
const MAX_INTERVAL: Duration = Duration::from_secs(1);

/// Runs a round after each interval and whenever a node connects or disconnects, until the node stops.
///
/// Reports and outage warnings begin when `is_announced` is set, because the other nodes expect to see every
/// node that reports on the client session.
pub(crate) async fn run(context: Arc<NodeContext>, is_announced: Arc<AtomicBool>) {
    let (mut tick, mut peers) = (Tick::default(), context.member.links.watch());
    while !context.member.stop.is_cancelled() {
        let node = NodeSnapshot::take(&context);
        let base = if context.host.readiness.receiver_count() > 0 { AWAITED_INTERVAL } else { INTERVAL };
        let pause = interval(base, node.replicas.len());
        let is_quiet = base == INTERVAL && node.peers.is_empty() && context.host.stores.storage.is_idle();
        tick.check_storage(&context, &node);
        let readiness = tick.check_readiness(&node);
        if is_announced.load(Ordering::Relaxed) {
            if let Some(availability) = tick.outages.update(&node) {
                tick.check_majority(&context, availability.lacks_majority(), node.now);
                let changes = tick.changes.observe(&node, &availability);
                context.activity.timeline.lock().unpoisoned().record(node.now, changes);
            }
            tick.report(&context, node, readiness);
        }
        context.host.readiness.send_replace(readiness);
        let rests = is_quiet && readiness == Readiness::Ready;
        tokio::select! {
            () = context.member.stop.cancelled() => {}
            () = tokio::time::sleep(pause), if !rests => {}
            () = rest(&context), if rests => {}
            Ok(()) = peers.changed() => {}
        }
    }
}

/// Waits for the next round of an idle node without peers, whose replicas change only with its records.
async fn rest(context: &NodeContext) {
    let Some(mut records) = context.member.system().map(|system| system.map()) else {
        return tokio::time::sleep(INTERVAL).await;
    };
    records.mark_unchanged();
    tokio::select! {
        () = uptime::pause(MAX_INTERVAL) => {}
        Ok(()) = records.changed() => {}
    }
}

/// The state that one round passes to the next.
#[derive(Default)]
struct Tick {
    storage: Health,
    readiness: ReadinessLog,
    outages: OutageLog,
    isolation: Isolation,
    changes: Changes,
    /// The last term in which this node led each Raft group.
    led: BTreeMap<GroupId, u64>,
}

impl Tick {
    fn check_storage(&mut self, context: &NodeContext, node: &NodeSnapshot) {
        if node.storage.version != self.storage.version {
            storage_health::log_changes(&self.storage, &node.storage);
            self.storage = node.storage.clone();
        }
        if let Some(failure) = storage_failure(node) {
            context.member.fail(failure);
        }
    }

    fn check_majority(&mut self, context: &NodeContext, lacks_majority: bool, now: Duration) {
        if context.member.config.client_port.without_majority == WithoutMajority::Close
            && let Some(gateway) = context.clients.gateway()
        {
            gateway.turn_clients_away(self.isolation.observe(lacks_majority, now));
        }
    }

    fn check_readiness(&mut self, node: &NodeSnapshot) -> Readiness {
        let mut failing = checks::checks(node);
        failing.retain(|check| !check.failures.is_empty());
        self.readiness.update(&failing, node.now);
        node.readiness.next(failing.is_empty())
    }

    fn report(&mut self, context: &NodeContext, node: NodeSnapshot, readiness: Readiness) {
        let groups = node.served_groups();
        let won =
            groups.iter().filter(|(group, term)| *term > 0 && self.led.insert(*group, *term) != Some(*term));
        metrics::counter!("odgm_elections_total").increment(won.count() as u64);
        context.member.liveness.update(|own| {
            own.serving = groups;
            own.ready = Some(readiness == Readiness::Ready);
        });
    }
}

/// Returns the delay before the next round. It does not depend on the duration of the last round, which a
/// suspended process would inflate.
fn interval(base: Duration, replicas: usize) -> Duration {
    (base + PER_REPLICA * u32::try_from(replicas).unwrap_or(u32::MAX)).min(MAX_INTERVAL)
}

/// Returns the storage failure that must stop the node, unless it is stopping already.
fn storage_failure(node: &NodeSnapshot) -> Option<Failure> {
    if node.is_stopping || node.failure.is_some() {
        return None;
    }
    match (&node.log_failure, &node.storage.data) {
        // If the data cannot be written, the replicas have stopped. The next start resumes from the log.
        (Some(error), _) | (None, Status::Unhealthy { error }) => Some(Failure::Storage(error.clone())),
        (None, Status::Healthy | Status::Degraded { .. }) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::snapshot::fixture::{Change, ready_node};

    #[test]
    fn the_tick_slows_down_with_the_number_of_replicas() {
        let millis = [0, 4, 400, 1000, usize::MAX].map(|replicas| interval(INTERVAL, replicas).as_millis());
        assert_eq!(millis, [100, 108, 900, 1000, 1000]);
    }

    #[test]
    fn a_failed_log_or_data_layer_stops_the_node_once() {
        let cases: [(Change, Option<&str>); 6] = [
            (|_| {}, None),
            (|node| node.log_failure = Some("log".into()), Some("log")),
            (|node| node.storage.data = Status::Unhealthy { error: "data".into() }, Some("data")),
            (|node| node.storage.data = Status::Degraded { reason: "data".into() }, None),
            (|node| node.storage.snapshot = Status::Unhealthy { error: "snapshot".into() }, None),
            (
                |node| {
                    (node.log_failure, node.failure) =
                        (Some("log".into()), Some(Failure::Storage("log".into())))
                },
                None,
            ),
        ];
        for (change, error) in cases {
            let expected = error.map(|error| Failure::Storage(error.into()));
            assert_eq!(storage_failure(&ready_node().with(change)), expected);
        }
    }
}
