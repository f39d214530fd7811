//! Checks the Raft shards that this node serves once per `cluster.check_interval`, one shard at a time.

use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::GroupId;
use odgm_shard_server::replication::{Role, ShardState};
use odgm_transport::uptime;

use super::compare::compare;
use super::replica::rafts;
use crate::consistency::state::Consistency;
use crate::peers::check::Pace;
use crate::reports::consistency::ShardResult;

/// Delay before a shard is checked after node startup, or after a replica was found to differ. This ensures
/// that a node that restarts more often than the interval still runs checks, and that a rebuild is verified.
const EARLY_CHECK: Duration = Duration::from_secs(600);
/// Interval at which the node polls for shards that are due.
const SCHEDULE_INTERVAL: Duration = Duration::from_secs(60);
/// Interval at which old reports are discarded.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(5);
/// The pause between two shards.
const PAUSE: Duration = Duration::from_millis(250);

/// Checks shards as they become due, until the node stops.
pub(crate) async fn follow(checks: Arc<Consistency>) {
    let interval = checks.member.config.cluster.check_interval.duration();
    if interval.is_zero() {
        return;
    }
    let checking = async {
        loop {
            tokio::time::sleep(interval.clamp(PAUSE, SCHEDULE_INTERVAL)).await;
            let groups: Vec<GroupId> = rafts(&checks.member).into_iter().map(|raft| raft.group()).collect();
            for group in groups {
                if is_due(&checks, group, interval) {
                    compare(&checks, group, Pace::Background, None).await;
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    };
    checks.member.stop.run_until_cancelled(checking).await;
}

/// Every replica receives each report, so a new leader continues the schedule of its predecessor.
fn is_due(checks: &Consistency, group: GroupId, interval: Duration) -> bool {
    let coordinates = checks.member.raft(group).is_some_and(|raft| {
        let status = raft.status();
        let status = status.borrow();
        status.role == Role::Serving && status.voters.len() + status.learners.len() > 1
    });
    let (last, wait) = match checks.last().get(&group) {
        None => (Duration::ZERO, EARLY_CHECK),
        Some(last) if last.report.result == ShardResult::Differs => (last.at, EARLY_CHECK),
        Some(last) => (last.at, interval),
    };
    coordinates && checks.member.now().saturating_sub(last) >= wait.min(interval)
}

/// Discards the reports of replicas that have left this node and updates the metric, until the node stops.
pub(crate) async fn expire_reports(checks: Arc<Consistency>) {
    while !checks.member.stop.is_cancelled() {
        let failing = checks.member.shards.failing();
        checks.retain(|group| {
            group == GroupId::SYSTEM
                || failing.contains_key(&group)
                || checks.member.shards.get(group).is_some()
        });
        metrics::gauge!("odgm_shards_inconsistent").set(checks.inconsistent() as f64);
        checks.member.stop.run_until_cancelled(uptime::pause(EXPIRY_INTERVAL)).await;
    }
}
