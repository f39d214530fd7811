//! The collections of an overview, with their sizes and the state of each replica.

use std::collections::{BTreeMap, BTreeSet};

use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_shard_server::cluster::ShardRecord;
use serde_json::{Value, json};

use crate::health::availability::Availability;
use crate::health::report::{NodeReport, ReplicaState};
use crate::health::snapshot::NodeSnapshot;

/// The reported replicas of one shard.
type Replicas<'a> = BTreeMap<NodeId, &'a ReplicaState>;

pub(super) fn describe(
    node: &NodeSnapshot,
    availability: &Availability,
    reports: &BTreeMap<NodeId, NodeReport>,
) -> Value {
    let mut groups: BTreeMap<GroupId, Replicas<'_>> = BTreeMap::new();
    for (id, report) in reports {
        for replica in &report.replicas {
            groups.entry(replica.group).or_default().insert(*id, replica);
        }
    }
    let unserved: BTreeSet<_> =
        availability.without_leader.iter().chain(&availability.without_majority).collect();
    let collections = node.records.collections.iter().map(|(name, collection)| {
        let (record, spec) = (&collection.record, &collection.record.spec);
        let shards = record.shards.iter().enumerate().map(|(partition, shard)| {
            let is_served = !unserved.contains(&format!("{name}/{partition}"));
            describe_shard(node, shard, &groups.remove(&shard.group).unwrap_or_default(), is_served)
        });
        let shards: Vec<Value> = shards.collect();
        // Null if no replica of some partition has reported.
        let sum = |field: &str| shards.iter().map(|shard| shard[field].as_u64()).sum::<Option<u64>>();
        json!({
            "name": name.as_str(), "replication": spec.replication,
            "partitions": spec.partitions, "replicas": spec.replicas,
            "objects": sum("objects"), "bytes": sum("bytes"), "disk_bytes": sum("disk_bytes"),
            "limits": spec.limits, "indexes": spec.indexes, "events": spec.events, "capture": record.capture,
            "is_restoring": record.is_restoring(), "is_repartitioning": record.repartitioning().is_some(),
            "shards": shards,
        })
    });
    collections.collect()
}

fn describe_shard(
    node: &NodeSnapshot,
    shard: &ShardRecord,
    reported: &Replicas<'_>,
    is_served: bool,
) -> Value {
    let is_present = |id: &NodeId| *id == node.node || node.peers.contains_key(id);
    let leading = reported.iter().find(|(_, replica)| replica.is_serving);
    let server = leading.map(|(id, _)| *id).or_else(|| node.reports.server(shard.group, node.now));
    let server = server.filter(|id| is_served && is_present(id));
    let placed: BTreeSet<NodeId> = shard.replicas.iter().map(|replica| replica.node).collect();
    let nodes: BTreeSet<&NodeId> = placed.iter().chain(reported.keys()).collect();
    let replicas = nodes.into_iter().map(|id| {
        let progress =
            leading.and_then(|(_, leader)| leader.followers.iter().find(|(other, ..)| other == id));
        let role = match progress {
            _ if !is_present(id) => "absent",
            _ if server == Some(*id) => "leader",
            _ if !placed.contains(id) => "leaving",
            Some((_, _, false)) => "joining",
            _ => "follower",
        };
        (node.records.name_of(*id), json!({"role": role, "lag": progress.map(|(_, lag, _)| lag)}))
    });
    let sized = leading.map(|(_, leader)| leader).or_else(|| reported.values().max_by_key(|it| it.objects));
    json!({
        "serving": server.map(|id| node.records.name_of(id)),
        "objects": sized.map(|replica| replica.objects),
        "bytes": sized.map(|replica| replica.bytes),
        "disk_bytes": sized.map(|_| reported.values().fold(0, |sum, it| it.disk_bytes.saturating_add(sum))),
        "replicas": serde_json::Map::from_iter(replicas),
    })
}
