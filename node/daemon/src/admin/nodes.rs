//! Lists, adds, drains, removes and replaces nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::NodeId;
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_server::cluster::ClusterMap;
use odgm_shard_server::cluster::formats::{check_new_member, common_formats, held_back_by};
use odgm_shard_server::cluster::moves::{self, PlacementLimits};
use odgm_shard_server::cluster::program::Program;
use odgm_shard_server::cluster::transaction::Refused;
use odgm_shard_server::replication::ShardState;
use odgm_shard_server::state::Operation;
use odgm_transport::link::PeerId;
use serde_json::{Value, json};

use crate::admin::handles::Admin;
use crate::admin::idempotent_request::{self, Changed, IdempotentRequest};
use crate::admin::replica_survey::ReplicaSurvey;
use crate::admin::request::AdminRequest;
use crate::membership::system::SystemShard;
use crate::peers::messages::hello_all;

/// How long a replacement waits for the new node to answer. Less than the timeout of a client's attempt, so that the
/// client gets the reason.
const NEW_NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// Describes the cluster, and any other clusters with the same root that its nodes have seen.
pub(super) async fn cluster(admin: &Admin) -> Value {
    let met = ReplicaSurvey::take(admin).await.met;
    let (id, config, map) =
        (admin.member.links.cluster(), &admin.member.config.cluster, admin.member.records());
    json!({
        "id": id, "name": config.name, "root": config.root, "others_met": met,
        "formats": common_formats(&map), "formats_wait_for": held_back_by(&map),
    })
}

pub(super) async fn list(admin: &Admin, map: &ClusterMap) -> Value {
    let present = admin.member.links.peers();
    let (survey, hellos) = tokio::join!(ReplicaSurvey::take(admin), hello_all(&admin.member.links));
    let mut moving = survey.moving(map);
    // The version that the node currently reports, or else its last recorded version.
    let version = |id: NodeId, last: &Program| {
        let reported = hellos.iter().find(|hello| hello.node == id).map(|hello| &hello.program);
        let program =
            if id == admin.member.node { Program::this() } else { reported.unwrap_or(last).clone() };
        Some(program.version).filter(|version| !version.is_empty())
    };
    let mut nodes: Vec<Value> = map
        .nodes
        .values()
        .map(|node| {
            let node = &node.record;
            let here = node.id == admin.member.node || present.contains_key(&PeerId(node.id.0));
            json!({
                "name": node.name, "id": node.id, "zone": node.zone,
                "state": if !here { "absent" } else if node.drained { "drained" } else { "present" },
                "replicas": map.replicas_on(node.id), "moving": moving.remove(&node.id).unwrap_or(0),
                "version": version(node.id, &node.program),
            })
        })
        .collect();
    // The remaining nodes were removed or replaced.
    for (id, moving) in moving {
        let name = survey.nodes.get(&id).cloned().unwrap_or_else(|| id.to_string());
        nodes.push(json!({
            "name": name, "id": id, "zone": "", "state": "leaving", "replicas": 0, "moving": moving,
            "version": version(id, &Program::default()),
        }));
    }
    for hello in hellos.iter().filter(|hello| hello.cluster.is_none()) {
        let (name, id, zone) = (&hello.name, hello.node, &hello.zone);
        nodes.push(json!({
            "name": name, "id": id, "zone": zone, "state": "waiting", "replicas": 0, "moving": 0,
            "version": version(id, &Program::default()),
        }));
    }
    Value::Array(nodes)
}

pub(super) async fn describe(admin: &Admin, system: &SystemShard, name: &str) -> Result<Value, Refusal> {
    let nodes = list(admin, &ClusterMap::read(&system.raft.view())?).await;
    let found = nodes.as_array().into_iter().flatten().find(|node| node["name"] == name);
    found.cloned().ok_or_else(|| no_node(name))
}

/// Changes the placement of replicas in the records. The nodes that serve the shards then move the replicas.
pub(super) async fn change(
    admin: &Admin,
    system: &SystemShard,
    request: &AdminRequest,
    state: Value,
    compute: impl Fn(&ClusterMap, &PlacementLimits<'_>) -> Result<Operation, Refused>,
) -> Result<Value, Refusal> {
    let idempotent = IdempotentRequest::of(request, admin.member.config.limits.rid_window.duration())?;
    let survey = ReplicaSurvey::take(admin).await;
    let moved = idempotent_request::change(system, idempotent.as_ref(), |map| {
        Ok((compute(map, &survey.placement_limits())?, state.clone()))
    })
    .await?;
    match moved {
        Changed::Now(answer) | Changed::Before(answer) => Ok(answer),
    }
}

/// Lets a drained member hold shards again, or makes a waiting new node a member.
pub(super) async fn undrain(
    admin: &Admin,
    system: &SystemShard,
    name: &str,
    request: &AdminRequest,
) -> Result<Value, Refusal> {
    let state = json!({"node": name, "drained": false});
    if ClusterMap::read(&system.raft.view())?.node_named(name).is_some() {
        let compute =
            |map: &ClusterMap, limits: &PlacementLimits<'_>| moves::drain_node(map, name, false, limits);
        return change(admin, system, request, state, compute).await;
    }
    let waiting = hello_all(&admin.member.links).await.into_iter();
    let new = waiting.filter(|hello| hello.cluster.is_none()).find(|hello| hello.name == name);
    let new = new.ok_or_else(|| no_node(name))?;
    let compute = |map: &ClusterMap, limits: &PlacementLimits<'_>| {
        check_new_member(map, name, &new.program)?;
        moves::add_node(map, new.node, name, &new.zone, limits)
    };
    change(admin, system, request, state, compute).await
}

fn no_node(name: &str) -> Refusal {
    Refusal::new(Code::NotFound, format!("node {name:?} not found"))
}

pub(super) async fn replace(
    admin: &Arc<Admin>,
    system: &SystemShard,
    old: &str,
    request: &AdminRequest,
) -> Result<Value, Refusal> {
    let idempotent = IdempotentRequest::of(request, admin.member.config.limits.rid_window.duration())?;
    let map = ClusterMap::read(&system.raft.view())?;
    if let Some(first) = idempotent.as_ref().and_then(|idempotent| idempotent.first(&map)) {
        return first;
    }
    if map.node_named(old).is_none() {
        return Err(no_node(old));
    }
    let with = request.parameter("with").unwrap_or(old);
    let chosen = |waiting: &BTreeMap<NodeId, (String, String, Program)>| {
        let named = waiting.iter().find(|(_, (name, ..))| name == with);
        let found = named.or_else(|| {
            let only = waiting.len() == 1 && request.parameter("with").is_none();
            only.then(|| waiting.iter().next()).flatten()
        });
        found.map(|(new, reported)| (*new, reported.clone()))
    };
    // A node that has just started, or is busy, may not reply to the first request.
    let deadline = admin.member.now() + NEW_NODE_TIMEOUT;
    let (waiting, found) = loop {
        let hellos = hello_all(&admin.member.links).await.into_iter().filter(|hello| hello.cluster.is_none());
        let waiting = hellos.map(|hello| (hello.node, (hello.name, hello.zone, hello.program))).collect();
        let found = chosen(&waiting);
        if found.is_some() || admin.member.now() >= deadline {
            break (waiting, found);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    let Some((new, (name, zone, program))) = found else {
        let names: Vec<&str> = waiting.values().map(|(name, ..)| name.as_str()).collect();
        let message = format!(
            "no new node named {with:?} is waiting to join: start one with an empty data directory first (waiting: [{}])",
            names.join(", ")
        );
        return Err(Refusal::new(Code::NotFound, message));
    };
    // The records change first. The node that serves the system shard then notifies the new node of its
    // membership.
    let survey = ReplicaSurvey::take(admin).await;
    let replaced = idempotent_request::change(system, idempotent.as_ref(), |map| {
        check_new_member(map, &name, &program)?;
        moves::may_replace(map, old, &survey.placement_limits())?;
        let (operation, _) = moves::replace_node(map, old, new, &name, &zone)?;
        Ok((operation, json!({"replaced": old, "with": name, "id": new})))
    });
    match replaced.await? {
        Changed::Now(answer) | Changed::Before(answer) => Ok(answer),
    }
}
