//! Checks the Raft shards that this node serves once per `cluster.check_interval`, one shard at a time.

use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::GroupId;
use odgm_shard_server::replication::{Role, ShardState};

use super::compare::compare;
use super::messages::Pace;
use super::replica::rafts;
use super::report::ShardResult;
use crate::consistency::state::Consistency;

/// Delay before a shard is checked after node startup, or after a replica was found to differ. This ensures
/// that a node that restarts more often than the interval still runs checks, and that a rebuild is verified.
const EARLY_CHECK: Duration = Duration::from_secs(600);
/// Interval at which the node polls for shards that are due.
const SCHEDULE_INTERVAL: Duration = Duration::from_secs(60);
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
