//! The node status returned by `/status`, and its sections.

use odgm_shard_server::cluster::formats::{common_formats, held_back_by, pending};
use odgm_storage::composite::{DiskMeasurement, DiskSpaceState, Shortage, Status};
use serde_json::{Map, Value, json};

use crate::context::NodeContext;
use crate::health::snapshot::NodeSnapshot;
use crate::health::view::ClusterView;
use crate::member::system::SYSTEM_GROUP;
use crate::membership::restore_status;
use crate::reports::report::Problem;
pub use crate::shards::status::snapshot;
use crate::shards::status::{replica, shard};

fn state(status: &Status) -> &'static str {
    match status {
        Status::Healthy => "healthy",
        Status::Degraded { .. } => "degraded",
        Status::Unhealthy { .. } => "unhealthy",
    }
}

fn layer(status: &Status) -> Value {
    match status {
        Status::Healthy => json!({"state": state(status), "error": null}),
        Status::Degraded { reason } => json!({"state": state(status), "error": null, "reason": reason}),
        Status::Unhealthy { error } => json!({"state": state(status), "error": error}),
    }
}

/// Describes the free disk space. Figures that the file system does not report are null.
fn disk(measured: &DiskMeasurement) -> Value {
    let space = measured.space();
    let inodes = |count: u64| (measured.total.inodes != u64::MAX).then_some(count);
    let known = |bytes: u64| (space.total_bytes != u64::MAX).then_some(bytes);
    json!({
        "read_only": space.state != DiskSpaceState::Ample,
        "free_bytes": known(space.free_bytes),
        "kept_bytes": known(space.kept_bytes),
        "total_bytes": known(space.total_bytes),
        "free_inodes": inodes(measured.free().inodes),
        "kept_inodes": inodes(measured.kept().inodes),
        "total_inodes": inodes(measured.total.inodes),
        "shortage": measured.shortage().map(Shortage::name),
        "reason": measured.shortage().map(|_| measured.to_string()),
    })
}

/// Returns the status of the node, its shards and its storage layers.
pub(crate) fn status(context: &NodeContext) -> Value {
    let mut shards = Vec::new();
    if let Some(system) = context.member.system() {
        let raft = &*system.raft;
        let mut shard = replica(&context.member, (SYSTEM_GROUP, raft.replica()), raft, Some(raft));
        shard["collection"] = json!("@system");
        shard["partition"] = json!(0);
        shards.push(shard);
    }
    shards.extend(
        context
            .member
            .shards
            .visible()
            .iter()
            .map(|(group, running)| shard(&context.member, *group, running)),
    );
    // Reading the replicas and the log may wait for the disk, so the snapshot is taken afterwards.
    let log_bytes = context.host.stores.log.disk_bytes();
    let view = ClusterView::of(NodeSnapshot::take(context));
    let (node, map, reasons) = (&view.node, &view.node.records, &view.reasons);
    let versions: Map<String, Value> = map
        .nodes
        .values()
        .map(|node| (node.record.name.clone(), json!(node.record.program.version)))
        .collect();
    let mut log = layer(&node.storage.log);
    log["bytes"] = json!(log_bytes);
    let problems = view.problems();
    let health = json!({
        "state": overall_state(&view),
        "overall": Problem::state(&problems),
        "problems": problems,
        "cluster": view.availability,
        "log": log,
        "snapshot": layer(&node.storage.snapshot),
        "data": layer(&node.storage.data),
        "disk": disk(&node.disk),
        "shards": node.failing.iter().map(|(group, why)| json!({"group": group, "error": why})).collect::<Vec<_>>(),
    });
    json!({
        "node": {
            "name": node.name, "id": node.node, "zone": context.member.config.node.zone,
            "version": env!("CARGO_PKG_VERSION"), "uptime_ms": node.now.as_millis() as u64,
        },
        "cluster": {
            "name": context.member.config.cluster.name,
            "id": node.cluster,
            "peers": node.peers.values().collect::<Vec<_>>(),
            "others_met": node.other_clusters,
            // As last reported by each node; empty for nodes that never reported a version.
            "versions": versions,
            "formats": common_formats(map),
            "formats_wait_for": held_back_by(map),
            "formats_pending": pending(map),
        },
        "ready": reasons.is_empty(),
        "reasons": reasons,
        "shards": shards,
        "health": health,
        "access": context.access.to_json(),
        "consistency": context.host.consistency.status(node.now),
        "restore": restore_status::status(&node.recovery, map),
    })
}

/// Returns the worst state of the storage layers, or `degraded` if only the cluster has a problem.
fn overall_state(ClusterView { node, availability: cluster, .. }: &ClusterView) -> &'static str {
    match node.storage.overall() {
        Status::Healthy if !cluster.problems.is_empty() || !cluster.access_problems.is_empty() => "degraded",
        overall => state(overall),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::snapshot::fixture::{Change, ready_node};

    #[test]
    fn the_overall_state_is_the_worst_of_storage_cluster_and_access() {
        let cases: [(Change, &str); 5] = [
            (|_| {}, "healthy"),
            (|node| node.peers.clear(), "degraded"),
            (|node| node.access_problems.push("expired certificate".into()), "degraded"),
            (|node| node.storage.snapshot = Status::Degraded { reason: "full".into() }, "degraded"),
            (
                |node| (node.system, node.storage.log) = (None, Status::Unhealthy { error: "EIO".into() }),
                "unhealthy",
            ),
        ];
        for (change, expected) in cases {
            let view = ClusterView::of(ready_node().with(change));
            assert_eq!(overall_state(&view), expected, "{view:?}");
        }
    }
}
