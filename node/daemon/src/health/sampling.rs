//! Samples the requests of this node.

use std::sync::Arc;

use odgm_storage::unpoisoned::Unpoisoned;
use tokio::time::MissedTickBehavior;

use crate::context::activity::{Activity, INTERVAL};
use crate::shards::host::ShardHost;

/// Runs until the node stops.
pub(crate) async fn watch(host: Arc<ShardHost>, activity: Arc<Activity>) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while host.member.stop.run_until_cancelled(ticks.tick()).await.is_some() {
        let mut counts = host.budget.traffic().write_counts().take();
        for (kind, count) in host.captures.write_counts().take() {
            *counts.entry(kind).or_default() += count;
        }
        let writes = activity.writes.lock().unpoisoned().push(counts);
        activity.push(host.budget.traffic().take_interval(), writes);
    }
}
