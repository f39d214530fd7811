//! Subscribes to the keys that the collections of this node's replicas capture.

use std::collections::BTreeMap;
use std::sync::Arc;

use odgm_shard_protocol::object::GroupId;
use odgm_shard_server::cluster::ClusterMap;
use odgm_shard_server::cluster::capture::{self, Capture, CaptureSpec};
use odgm_shard_server::shard::CapturingReplica;

use super::start::WantedReplica;
use crate::shards::host::ShardHost;

/// Makes the subscriptions match the running replicas and the wanted ones, before those start. Returns `false` if another pass is
/// needed.
pub(super) async fn subscribe(
    host: &Arc<ShardHost>,
    map: &ClusterMap,
    wanted: &BTreeMap<GroupId, WantedReplica>,
) -> bool {
    let usable = |spec: &CaptureSpec, partitioner| {
        // The root may have changed since the capture was created.
        let checked = capture::check_root(std::slice::from_ref(spec), &host.member.config.cluster.root);
        checked.inspect_err(|error| tracing::error!(%error, "ignoring a capture")).ok()?;
        let mut capture =
            Capture::new(spec)?.among(map.collections.values().flat_map(|it| &it.record.capture));
        capture.partitioner = partitioner;
        Some(Arc::new(capture))
    };
    let captures: BTreeMap<_, Vec<_>> = (map.collections.iter())
        .filter(|(_, collection)| !collection.record.is_restoring())
        .map(|(name, it)| {
            (name, it.record.capture.iter().filter_map(|spec| usable(spec, it.record.partition_by)).collect())
        })
        .collect();
    let has_last_values = captures.values().flatten().any(|capture| capture.series.is_none());
    host.member.liveness.set_forwards_samples(has_last_values && map.nodes.len() > 1);
    // A replica that is moving away may still be serving.
    let is_here = |group| wanted.contains_key(&group) || host.member.shards.get(group).is_some();
    for placed in map.placed().filter(|placed| is_here(placed.shard.group)) {
        let is_repartitioning = placed.collection.record.repartitioning().is_some();
        host.captures.inbox(placed.shard.group, placed.name).set_repartitioning(is_repartitioning);
    }
    let replicas = map.placed().filter(|placed| is_here(placed.shard.group)).map(|placed| CapturingReplica {
        group: placed.shard.group,
        collection: placed.name.clone(),
        partition: placed.partition,
        partitions: placed.partitions,
        captures: captures.get(placed.name).cloned().unwrap_or_default(),
    });
    let (replicas, host) = (replicas.collect::<Vec<_>>(), host.clone());
    let routed = tokio::task::spawn_blocking(move || {
        let routed = host.captures.route(&replicas);
        routed.inspect_err(|error| tracing::warn!(%error, "failed to subscribe to captured keys")).is_ok()
    });
    routed.await.unwrap_or(false)
}
