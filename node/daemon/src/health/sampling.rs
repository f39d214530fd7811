//! Samples the requests of this node, and measures the round trips to the others.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use odgm_shard_protocol::object::NodeId;
use odgm_storage::unpoisoned::Unpoisoned;
use tokio::time::MissedTickBehavior;

use crate::context::NodeContext;
use crate::health::activity::INTERVAL;
use crate::peers::messages::NodeRequest;

const PING_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the node stops.
pub(crate) async fn watch(context: Arc<NodeContext>) {
    context.stop.run_until_cancelled(async { tokio::join!(sample(&context), ping(&context)) }).await;
}

async fn sample(context: &NodeContext) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        context.activity.push(context.budget.traffic().take_interval());
    }
}

async fn ping(context: &NodeContext) {
    loop {
        tokio::time::sleep(PING_INTERVAL).await;
        let pings = context.links.peers().into_iter().map(|(peer, name)| async move {
            let sent = Instant::now();
            context.links.ask(peer, &NodeRequest::Ping).await.ok()?;
            metrics::histogram!("odgm_peer_round_trip_seconds", "peer" => name).record(sent.elapsed());
            Some((NodeId(peer.0), sent.elapsed()))
        });
        let measured = join_all(pings).await;
        *context.activity.round_trips.lock().unpoisoned() = measured.into_iter().flatten().collect();
    }
}
