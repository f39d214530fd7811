//! Samples the requests of this node, and measures the round trips to the others.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use odgm_shard_protocol::object::NodeId;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::Links;
use odgm_transport::uptime;
use tokio::time::MissedTickBehavior;

use crate::context::activity::{Activity, INTERVAL};
use crate::peers::messages::NodeRequest;
use crate::shards::host::ShardHost;

const PING_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the node stops.
pub(crate) async fn watch(host: Arc<ShardHost>, activity: Arc<Activity>) {
    let both = async { tokio::join!(sample(&host, &activity), ping(&host.member.links, &activity)) };
    host.member.stop.run_until_cancelled(both).await;
}

async fn sample(host: &ShardHost, activity: &Activity) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let mut counts = host.budget.traffic().write_counts().take();
        counts.extend(host.captures.write_counts().take());
        let writes = activity.writes.lock().unpoisoned().push(counts);
        activity.push(host.budget.traffic().take_interval(), writes);
    }
}

async fn ping(links: &Links, activity: &Activity) {
    loop {
        uptime::pause(PING_INTERVAL).await;
        let pings = links.peers().into_iter().map(|(peer, name)| async move {
            let sent = Instant::now();
            links.ask(peer, &NodeRequest::Ping).await.ok()?;
            metrics::histogram!("odgm_peer_round_trip_seconds", "peer" => name).record(sent.elapsed());
            Some((NodeId(peer.0), sent.elapsed()))
        });
        let measured = join_all(pings).await;
        *activity.round_trips.lock().unpoisoned() = measured.into_iter().flatten().collect();
    }
}
