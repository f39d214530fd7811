//! The metrics that are read from the state of the node at each scrape, so that the series of a deleted collection
//! or a removed node disappear.

mod applications;
mod fleet;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use metrics::gauge;
use odgm_shard_server::cluster::formats;
use tokio::runtime::Handle;

use crate::context::NodeContext;
use crate::health::assembly::own;
use crate::health::snapshot::NodeSnapshot;
use crate::health::view::ClusterView;
use crate::process::telemetry::render_once;
use crate::process::usage;

/// How long a scrape waits for the sizes of the replicas.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Gauges {
    context: Arc<NodeContext>,
    runtime: Handle,
}

impl Gauges {
    pub(crate) fn new(context: Arc<NodeContext>) -> Self {
        Gauges { context, runtime: Handle::current() }
    }

    /// Renders the gauges, without those of the replicas if the disk does not respond. Blocks.
    pub(crate) fn render(&self) -> String {
        let reading = async {
            let (turn, context) =
                (self.context.activity.reading.clone().lock_owned().await, self.context.clone());
            let read =
                tokio::task::spawn_blocking(move || (render_once(|| set_from_replicas(&context)), turn).0);
            read.await.ok()
        };
        let inventory = self.context.inventory.get(&self.context.member, READ_TIMEOUT);
        let (replicas, inventory) = self
            .runtime
            .block_on(async { tokio::join!(tokio::time::timeout(READ_TIMEOUT, reading), inventory) });
        let others = render_once(|| {
            set_from_memory(&self.context);
            inventory.as_deref().into_iter().for_each(applications::set_from_inventory);
        });
        others + &replicas.ok().flatten().unwrap_or_default()
    }
}

fn set_from_memory(context: &NodeContext) {
    let (view, resources) = (ClusterView::of(NodeSnapshot::take(context)), own::resources(context));
    let (node, availability, problems) = (&view.node, &view.availability, view.problems());
    let relay = context.clients.gateway().map(|gateway| gateway.stats()).unwrap_or_default();
    gauge!("odgm_client_backlog_bytes").set(relay.backlog_bytes as f64);
    metrics::counter!("odgm_slow_clients_total").absolute(relay.slow_clients);
    metrics::counter!("odgm_renewed_connections_total").absolute(relay.renewals);
    gauge!("odgm_ready").set(u8::from(view.reasons.is_empty()));
    gauge!("odgm_upgrade_pending").set(u8::from(formats::pending(&node.records).is_some()));
    let outages = problems.iter().filter(|problem| problem.is_outage).count();
    gauge!("odgm_problems", "state" => "unavailable").set(outages as f64);
    gauge!("odgm_problems", "state" => "degraded").set((problems.len() - outages) as f64);
    gauge!("odgm_nodes", "state" => "present").set(availability.present.len() as f64);
    gauge!("odgm_nodes", "state" => "absent").set(availability.absent.len() as f64);
    gauge!("odgm_cluster_has_majority")
        .set(u8::from(node.system.is_some() && !availability.lacks_majority()));
    gauge!("odgm_tolerated_failures").set(availability.tolerated_failures.unwrap_or(0) as f64);
    gauge!("odgm_sessions").set(resources.sessions as f64);
    gauge!("odgm_inflight_bytes").set(context.host.budget.taken_bytes() as f64);
    usage::metrics().for_each(|(name, value)| gauge!(name).set(value));
    applications::set_from_snapshot(node);
    fleet::set(context.admin.fleet.robots().unwrap_or_default());
    let leaderless =
        |collection: &str| gauge!("odgm_partitions_leaderless", "collection" => collection.to_owned());
    for (name, collection) in &node.records.collections {
        let spec = &collection.record.spec;
        leaderless(name.as_str()).set(0);
        gauge!("odgm_partitions", "collection" => name.to_string()).set(spec.partitions);
    }
    view.unserved().for_each(|(name, _)| leaderless(name).increment(1));
}

fn set_from_replicas(context: &NodeContext) {
    let (records, mut lags) = (context.member.records(), BTreeMap::new());
    let mut fullest = BTreeMap::new();
    for (_, running) in context.member.shards.all() {
        let (replica, labels) = (own::replica(&running), [("collection", running.collection.to_string())]);
        // Only the serving replica counts, so that the sum over the nodes is the size of the collection.
        let served =
            |amount: u64| if replica.is_serving && running.is_visible() { amount as f64 } else { 0.0 };
        gauge!("odgm_collection_objects", &labels).increment(served(replica.objects));
        gauge!("odgm_collection_bytes", &labels).increment(served(replica.bytes));
        gauge!("odgm_collection_disk_bytes", &labels).increment(replica.disk_bytes as f64);
        let quota = running.limits.borrow().quota;
        let partitions =
            records.collections.get(&running.collection).map_or(1, |it| it.record.spec.partitions.max(1));
        for (resource, used, limit) in
            [("objects", replica.objects, quota.objects), ("bytes", replica.bytes, quota.bytes)]
        {
            let Some(share) = limit.map(|limit| limit.div_ceil(partitions.into()).max(1)) else { continue };
            let ratio: &mut f64 = fullest.entry((running.collection.clone(), resource)).or_default();
            *ratio = ratio.max(served(used) / share as f64);
        }
        for (peer, lag, _) in replica.followers {
            let worst: &mut u64 = lags.entry((running.collection.clone(), peer)).or_default();
            *worst = lag.max(*worst);
        }
    }
    for ((collection, resource), ratio) in fullest {
        gauge!("odgm_quota_used_ratio", "collection" => collection.to_string(), "resource" => resource)
            .set(ratio);
    }
    for ((collection, peer), lag) in lags {
        gauge!("odgm_replica_lag_entries", "collection" => collection.to_string(), "peer" => records.name_of(peer))
            .set(lag as f64);
    }
}
