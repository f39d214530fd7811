//! `ROOT/@meta/{collection}`: collection metadata for clients. Every node serves this key, and a client
//! receives the reply of the nearest node. Also declares the node's liveliness token,
//! `ROOT/@live/node/{name}`.

use std::sync::Arc;

use odgm_shard_protocol::object::CollectionName;
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_server::cluster::formats::common_formats;
use odgm_shard_server::cluster::{ClusterMap, CollectionRecord};
use odgm_shard_server::replication::ShardState;
use odgm_shard_server::replication::volume::VolumeGuard;
use odgm_transport::session::{Declaration, Query, QueryHandler, Sample};
use odgm_transport::{KeyExpr, Session};
use serde_json::{Value, json};

use super::configured_collections::missing_collection;
use crate::clients::endpoint::refuse;
use crate::clients::request;
use crate::json::json_sample;
use crate::member::Member;

/// Precedes the tag of an earlier reply. If it still applies, the reply has only the lineage.
const UNLESS: &str = "unless=";

/// Serves until the node stops.
pub(crate) async fn serve(member: Arc<Member>, volume: Arc<VolumeGuard>, client: Arc<dyn Session>) {
    let prefix = format!("{}/@meta/", member.config.cluster.root);
    let key = format!("{prefix}*");
    let answering = member.clone();
    // The records are in memory and a reply takes microseconds, so the handler can run on the receiving
    // thread.
    let handler: QueryHandler = Arc::new(move |query| answer(&answering, &volume, &prefix, query));
    let declared = request::declare(&*client, key, true, handler);
    let lives = announce(&member, &*client);
    for failed in [declared.as_ref().err(), lives.as_ref().err()].into_iter().flatten() {
        tracing::error!(error = failed, "failed to serve @meta");
    }
    member.stop.cancelled().await;
}

/// Declares the liveliness token of this node. Dropping the result undeclares it.
fn announce(member: &Member, client: &dyn Session) -> Result<Box<dyn Declaration>, String> {
    let key = format!("{}/@live/node/{}", member.config.cluster.root, member.config.node.name);
    let key = KeyExpr::try_from(key).map_err(|error| error.to_string())?;
    client.announce(&key).map_err(|error| error.to_string())
}

/// Returns the fields that describe the replying node.
fn of_node(member: &Member, volume: &VolumeGuard, parameters: &str) -> Result<Value, Refusal> {
    let mut fields = json!({"node": member.config.node.name.as_str(), "lineage": volume.lineage()});
    for parameter in
        parameters.split(';').filter(|parameter| !parameter.is_empty() && !parameter.starts_with(UNLESS))
    {
        let diverged =
            parameter.strip_prefix("lineage=").and_then(|earlier| volume.has_diverged_from(earlier));
        let message = || {
            format!(
                "@meta accepts only the lineage of an earlier reply, and its tag as unless, got {parameter:?}"
            )
        };
        fields["diverged"] = diverged.ok_or_else(|| Refusal::new(Code::InvalidParameter, message()))?.into();
    }
    Ok(fields)
}

fn answer(member: &Member, volume: &VolumeGuard, prefix: &str, query: Query) {
    let asked = query.key.as_str().strip_prefix(prefix).unwrap_or_default().to_owned();
    let node = match of_node(member, volume, &query.parameters) {
        Ok(node) => node,
        Err(refused) => return refuse(query, refused),
    };
    let Some(map) = member.system().map(|system| system.map().borrow().clone()) else {
        return refuse(query, Refusal::new(Code::Unavailable, "the node has not joined a cluster yet"));
    };
    if member.system().is_some_and(|system| system.raft.is_quarantined()) {
        return refuse(
            query,
            Refusal::new(Code::Unavailable, "the system shard of this node is being rebuilt"),
        );
    }
    if map.counters.is_none() {
        return refuse(query, Refusal::new(Code::Unavailable, "the cluster is not bootstrapped yet"));
    }
    if asked.contains('*') {
        let root = query.key.clone();
        let matching: Vec<Sample> = map
            .collections
            .iter()
            .filter_map(|(name, collection)| sample(member, &node, &map, prefix, name, &collection.record))
            .filter(|sample| odgm_transport::intersects(&sample.key, &root))
            .collect();
        let stream = query.stream();
        for sample in matching {
            if stream.send(Ok(sample)).is_err() {
                return;
            }
        }
        return;
    }
    let known = map.collections.iter().find(|(name, _)| name.as_str() == asked);
    let unless = query.parameters.split(';').find_map(|parameter| parameter.strip_prefix(UNLESS));
    if unless.zip(known).is_some_and(|(unless, (_, it))| unless == tag(member, &map, &it.record))
        && node["diverged"] != true
    {
        return request::respond(query, Ok(json!({"lineage": node["lineage"]})));
    }
    let found =
        known.and_then(|(name, collection)| sample(member, &node, &map, prefix, name, &collection.record));
    match found {
        Some(sample) => query.respond(Ok(sample)),
        None => {
            let mut refusal = missing_collection(&map, &member.config.collections, &asked);
            if member.system().is_some_and(|system| system.raft.status().borrow().serving.is_none()) {
                refusal.message += " on this node, which is cut off from the majority and may have missed it";
            }
            refuse(query, refusal);
        }
    }
}

/// Returns a hash of what mirrors and syncs depend on.
fn tag(member: &Member, map: &ClusterMap, collection: &CollectionRecord) -> String {
    let CollectionRecord { incarnation, origin, standby, ancestors, capture, .. } = collection;
    let facts = json!([
        member.links.cluster(),
        common_formats(map),
        incarnation,
        origin,
        standby,
        ancestors,
        capture
    ]);
    digest(&facts)
}

fn digest(facts: &Value) -> String {
    format!(
        "{:x}",
        uuid::Uuid::new_v5(&uuid::Uuid::NAMESPACE_OID, facts.to_string().as_bytes()).as_u64_pair().0
    )
}

fn sample(
    member: &Member,
    node: &Value,
    map: &ClusterMap,
    prefix: &str,
    name: &CollectionName,
    collection: &CollectionRecord,
) -> Option<Sample> {
    let mut description = describe(member, map, name, collection);
    description.as_object_mut()?.extend(node.as_object()?.clone());
    description["formats"] = common_formats(map).into();
    description["tag"] = tag(member, map, collection).into();
    if !collection.ancestors.is_empty() {
        description["ancestors"] = json!(collection.ancestors);
    }
    if collection.is_volatile() {
        description["volatile"] = true.into();
        let statuses = member.liveness.statuses();
        let ids = Vec::from_iter(collection.shards.iter().map(|shard| statuses.memory_id(shard.group)));
        description["memory_id"] = digest(&json!(ids)).into();
    }
    let refilling = refilling(member, collection);
    if !refilling.is_empty() {
        description["refilling"] = json!(refilling);
    }
    if !collection.capture.is_empty() {
        // The mirrors of version 0.3 reject a capture with an unknown field.
        let mut captures = collection.capture.clone();
        for capture in captures.iter_mut().filter(|capture| capture.drop_oldest) {
            description["drop_oldest"] = std::mem::take(&mut capture.drop_oldest).into();
        }
        for capture in &mut captures {
            if let Some(ros_type) = capture.ros_type.take() {
                description["ros_types"][&capture.keys] = json!(ros_type);
            }
            if !capture.earlier_ros_types.is_empty() {
                let earlier = std::mem::take(&mut capture.earlier_ros_types);
                description["earlier_ros_types"][&capture.keys] = json!(earlier);
            }
        }
        description["capture"] = json!(captures);
    }
    Some(json_sample(KeyExpr::try_from(format!("{prefix}{name}")).ok()?, &description))
}

/// Returns the partitions whose serving replica has started empty and may lack objects.
fn refilling(member: &Member, collection: &CollectionRecord) -> Vec<usize> {
    let is_refilling = |group| {
        member.server_of(group).and_then(|node| member.liveness.statuses().is_refilling(node, group))
            == Some(true)
    };
    let partitions = collection.shards.iter().enumerate();
    partitions.filter(|(_, shard)| is_refilling(shard.group)).map(|(partition, _)| partition).collect()
}

/// Returns the `@meta` description of a collection.
pub(crate) fn describe(
    member: &Member,
    map: &ClusterMap,
    name: &CollectionName,
    collection: &CollectionRecord,
) -> Value {
    let shards: Vec<Value> = collection
        .shards
        .iter()
        .enumerate()
        .map(|(partition, shard)| {
            let serving = member.server_of(shard.group).map(|node| map.name_of(node));
            let replicas: Vec<String> =
                shard.replicas.iter().map(|replica| map.name_of(replica.node)).collect();
            json!({"partition": partition, "serving": serving, "replicas": replicas})
        })
        .collect();
    let mut description = json!({
        "collection": name.as_str(),
        "partitions": collection.spec.partitions,
        "hash": collection.partition_by.hash(),
        "replication": collection.spec.replication,
        "incarnation": collection.incarnation,
        "cluster": member.links.cluster(),
        "origin": collection.origin(),
        "shards": shards,
        // For clients that retry commands: after this time a request id expires, and a retry would execute
        // the command again.
        "rid_window_ms": u64::try_from(member.config.limits.rid_window.duration().as_millis()).ok(),
    });
    if !collection.partition_by.is_default() {
        description["partition_by"] = json!(collection.partition_by);
    }
    if let Some(standby) = collection.standby {
        (description["role"], description["promotions"]) = (json!(standby.role), json!(standby.promotions));
    }
    description
}
