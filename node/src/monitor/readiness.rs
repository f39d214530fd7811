//! Checks whether the node is ready and logs why it is not, so that the log explains a stalled rollout. Also
//! reports this node's readiness and the shards that it serves to the other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use odgm_shard::object::GroupId;
use odgm_shard::replication::{Role, ShardState};
use odgm_transport::link::Class;

use crate::checks;
use crate::context::NodeContext;
use crate::membership::serving;
use crate::membership::system::SYSTEM_GROUP;
use crate::messages::{self, NodeRequest};

/// Minimum interval between readiness checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum interval between checks for changes in the set of served groups.
const SERVING_INTERVAL: Duration = Duration::from_millis(100);
/// Both intervals are multiplied by the replica count divided by this value, up to [`MOST_INTERVALS`],
/// because each check visits every replica.
const REPLICAS_PER_INTERVAL: usize = 100;
const MOST_INTERVALS: usize = 10;
/// Nothing is logged if the node becomes ready again within this time.
const LOG_AFTER: Duration = Duration::from_secs(5);
/// Interval at which the reasons are logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of reasons per log line.
const MAX_REASONS: usize = 5;

/// Checks and logs until the node stops.
pub(crate) async fn follow(context: Arc<NodeContext>) {
    let mut since: Option<Duration> = None;
    let mut told: Option<(Duration, Vec<&'static str>)> = None;
    let mut pause = CHECK_INTERVAL;
    while context.stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
        let begun = Instant::now();
        let failing: Vec<_> =
            checks::checks(&context).into_iter().filter(|check| !check.failures.is_empty()).collect();
        pause = checks::pause(begun, stretched(&context, CHECK_INTERVAL));
        context.ready.store(failing.is_empty(), Ordering::Relaxed);
        let now = context.now();
        if failing.is_empty() {
            context.client_reach.note_ready();
            since = None;
            if told.take().is_some() {
                tracing::info!("ready again");
            }
            continue;
        }
        if now.saturating_sub(*since.get_or_insert(now)) < LOG_AFTER {
            continue;
        }
        let names: Vec<_> = failing.iter().map(|check| check.name).collect();
        if told.as_ref().is_none_or(|(at, known)| *known != names || now.saturating_sub(*at) >= LOG_INTERVAL)
        {
            let reasons: Vec<&str> = failing
                .iter()
                .flat_map(|check| &check.failures)
                .take(MAX_REASONS)
                .map(String::as_str)
                .collect();
            tracing::warn!(reasons = reasons.join("; "), "not ready");
            told = Some((now, names));
        }
    }
}

/// Reports this node's served groups and readiness to the other nodes: on every change, when another node
/// connects, and every two seconds.
pub(crate) async fn report(context: Arc<NodeContext>) {
    let mut told = (Vec::new(), false, BTreeMap::new());
    let mut at = Duration::ZERO;
    loop {
        let state = (serving_groups(&context), context.ready.load(Ordering::Relaxed), context.links.peers());
        let now = context.now();
        context.serving.heard(context.node, &state.0, now);
        if state != told || now.saturating_sub(at) >= serving::REPORT_INTERVAL {
            let (groups, ready, peers) = state.clone();
            let message = messages::encode(&NodeRequest::Serving { groups, ready });
            for peer in peers.into_keys() {
                // An unreachable node will receive the next report.
                let _ = context.links.send(peer, Class::Control, message.clone());
            }
            (told, at) = (state, now);
        }
        tokio::select! {
            () = context.stop.cancelled() => return,
            () = tokio::time::sleep(stretched(&context, SERVING_INTERVAL)) => {}
        }
    }
}

fn stretched(context: &NodeContext, interval: Duration) -> Duration {
    interval * (context.shards.count() / REPLICAS_PER_INTERVAL).clamp(1, MOST_INTERVALS) as u32
}

/// Returns the groups that this node serves, with their terms.
fn serving_groups(context: &NodeContext) -> Vec<(GroupId, u64)> {
    let mut groups = Vec::new();
    let mut consider = |group, replica: &dyn ShardState| {
        let status = replica.status();
        let status = status.borrow();
        if status.role == Role::Serving {
            groups.push((group, status.term));
        }
    };
    if let Some(system) = context.system() {
        consider(SYSTEM_GROUP, &*system.raft);
    }
    for (group, running) in context.shards.all() {
        if running.serving().is_some() {
            consider(group, &*running.replica.state);
        }
    }
    groups
}
