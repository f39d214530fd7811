//! The collections of an overview, with their sizes and the state of each replica.

use std::collections::{BTreeMap, BTreeSet};

use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_shard_server::cluster::ShardRecord;
use serde_json::json;

use crate::health::view::ClusterView;
use crate::reports::overview::{CollectionOverview, ReplicaOverview, ReplicaRole, ShardOverview};
use crate::reports::report::ReplicaState;

/// The reported replicas of one shard.
type Replicas<'a> = BTreeMap<NodeId, &'a ReplicaState>;

pub(super) fn describe(view: &ClusterView) -> Vec<CollectionOverview> {
    let mut groups: BTreeMap<GroupId, Replicas<'_>> = BTreeMap::new();
    for (id, report) in &view.reports {
        for replica in &report.replicas {
            groups.entry(replica.group).or_default().insert(*id, replica);
        }
    }
    let unserved: BTreeSet<_> = view.unserved().collect();
    let collections = view.node.records.collections.iter().map(|(name, collection)| {
        let (record, spec) = (&collection.record, &collection.record.spec);
        let shards = record.shards.iter().enumerate().map(|(partition, shard)| {
            let is_served = !unserved.contains(&(name.as_str(), partition));
            describe_shard(view, shard, &groups.remove(&shard.group).unwrap_or_default(), is_served)
        });
        let shards: Vec<_> = shards.collect();
        let settings = [
            ("replication", json!(spec.replication)),
            ("replicas", json!(record.replicas())),
            ("limits", json!(spec.limits)),
            ("indexes", json!(spec.indexes)),
            ("events", json!(spec.events)),
            ("capture", json!(record.capture)),
        ];
        CollectionOverview {
            name: name.to_string(),
            partitions: spec.partitions,
            objects: shards.iter().map(|shard| shard.objects).sum(),
            bytes: shards.iter().map(|shard| shard.bytes).sum(),
            disk_bytes: shards.iter().map(|shard| shard.disk_bytes).sum(),
            is_restoring: record.is_restoring(),
            is_repartitioning: record.repartitioning().is_some(),
            backup: record.backup,
            shards,
            settings: settings.map(|(name, value)| (name.to_owned(), value)).into(),
        }
    });
    collections.collect()
}

fn describe_shard(
    view: &ClusterView,
    shard: &ShardRecord,
    reported: &Replicas<'_>,
    is_served: bool,
) -> ShardOverview {
    let node = &view.node;
    let leading = reported.iter().find(|(_, replica)| replica.is_serving);
    let server = leading.map(|(id, _)| *id).or_else(|| node.reports.server(shard.group));
    let server = server.filter(|id| is_served && view.is_present(*id));
    let placed: BTreeSet<NodeId> = shard.replicas.iter().map(|replica| replica.node).collect();
    let nodes: BTreeSet<&NodeId> = placed.iter().chain(reported.keys()).collect();
    let replicas = nodes.into_iter().map(|id| {
        let progress =
            leading.and_then(|(_, leader)| leader.followers.iter().find(|(other, ..)| other == id));
        let role = match progress {
            _ if !view.is_present(*id) => ReplicaRole::Absent,
            _ if server == Some(*id) => ReplicaRole::Leader,
            _ if !placed.contains(id) => ReplicaRole::Leaving,
            Some((_, _, false)) => ReplicaRole::Joining,
            _ => ReplicaRole::Follower,
        };
        (node.records.name_of(*id), ReplicaOverview { role, lag: progress.map(|(_, lag, _)| *lag) })
    });
    let sized = leading.map(|(_, leader)| leader).or_else(|| reported.values().max_by_key(|it| it.objects));
    ShardOverview {
        serving: server.map(|id| node.records.name_of(id)),
        objects: sized.map(|replica| replica.objects),
        bytes: sized.map(|replica| replica.bytes),
        disk_bytes: sized.map(|_| reported.values().fold(0, |sum, it| it.disk_bytes.saturating_add(sum))),
        replicas: replicas.collect(),
    }
}
