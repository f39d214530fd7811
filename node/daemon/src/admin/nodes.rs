//! Lists, adds, drains, removes and replaces nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use odgm_shard_protocol::object::NodeId;
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_server::cluster::formats::{self, check_new_member, common_formats, held_back_by};
use odgm_shard_server::cluster::moves::{self, PlacementLimits};
use odgm_shard_server::cluster::program::Program;
use odgm_shard_server::cluster::transaction::Refused;
use odgm_shard_server::cluster::{ClusterMap, NodeRecord, former};
use odgm_shard_server::replication::ShardState;
use odgm_shard_server::state::Operation;
use odgm_transport::link::PeerId;
use serde::Serialize;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::admin::handles::{Admin, AdminCall};
use crate::admin::idempotent_request::{self, Changed, IdempotentRequest};
use crate::admin::replica_survey::ReplicaSurvey;
use crate::member::Member;
use crate::member::system::SystemShard;
use crate::peers::messages::{OtherCluster, hello_all};
use crate::reports::overview::NodeState;

/// How long a replacement waits for the new node to answer. Less than the timeout of a client's attempt, so that the
/// client gets the reason.
const NEW_NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// A node in the reply to `@admin/nodes`.
#[derive(Debug, Default, Serialize)]
pub(crate) struct ListedNode {
    name: String,
    id: NodeId,
    zone: String,
    state: NodeState,
    replicas: usize,
    /// `None` unless the other nodes were asked.
    moving: Option<usize>,
    version: Option<String>,
}

impl ListedNode {
    pub(crate) fn member(map: &ClusterMap, record: &NodeRecord, state: NodeState) -> Self {
        let NodeRecord { name, id, zone, program, .. } = record.clone();
        ListedNode {
            name,
            id,
            zone,
            state,
            replicas: map.replicas_on(id),
            moving: None,
            version: version(program),
        }
    }
}

fn version(program: Program) -> Option<String> {
    Some(program.version).filter(|version| !version.is_empty())
}

/// Describes the cluster, and any other clusters with the same root that its nodes have seen.
pub(super) async fn cluster(admin: &Admin) -> Value {
    let survey = ReplicaSurvey::take_when_upgraded(admin).await;
    describe_cluster(&admin.member, Some(admin.member.links.cluster()), &survey.met)
}

pub(crate) fn describe_cluster(member: &Member, id: Option<Uuid>, met: &[OtherCluster]) -> Value {
    let (config, map) = (&member.config.cluster, member.records());
    json!({
        "id": id, "name": config.name, "root": config.root, "others_met": met,
        "formats": common_formats(&map), "formats_wait_for": held_back_by(&map),
        "formats_pending": formats::pending(&map),
    })
}

/// Switches the cluster to the newest formats, and waits for the nodes to use them. Idempotent.
pub(super) async fn finalize(admin: &Admin, system: &SystemShard) -> Result<Value, Refusal> {
    let member = &admin.member;
    let others = hello_all(&member.links).await.into_iter().map(|hello| (hello.node, hello.program));
    let running = others.chain([(member.node, member.program())]).collect();
    let formats = system.change_if(|map| formats::finalize(map, &running)).await?;
    ReplicaSurvey::take_when_upgraded(admin).await;
    Ok(json!({"formats": formats}))
}

pub(super) async fn list(admin: &Admin, map: &ClusterMap) -> Vec<ListedNode> {
    let (me, peers) = (admin.member.node, admin.member.links.peers());
    let (survey, hellos) = tokio::join!(ReplicaSurvey::take(admin), hello_all(&admin.member.links));
    let mut moving = survey.moving(map);
    // A move ends when its node has confirmed it, so that the node can then be switched off.
    let unconfirmed = map.collections.values().flat_map(|it| former::awaited(map, &it.record));
    for node in unconfirmed.filter(|node| survey.nodes.contains_key(node)) {
        moving.entry(node).or_insert(1);
    }
    let members = map.nodes.iter().map(|(id, known)| {
        let is_present = *id == me || peers.contains_key(&PeerId(id.0));
        ListedNode::member(map, &known.record, NodeState::of(&known.record, is_present))
    });
    let leaving = moving.keys().filter(|id| !map.nodes.contains_key(id)).map(|id| {
        let name = survey.nodes.get(id).cloned().unwrap_or_else(|| id.to_string());
        ListedNode { name, id: *id, state: NodeState::Leaving, ..ListedNode::default() }
    });
    let waiting = hellos.iter().filter(|hello| hello.cluster.is_none()).map(|hello| {
        let (name, zone) = (hello.name.clone(), hello.zone.clone());
        ListedNode { name, id: hello.node, zone, state: NodeState::Waiting, ..ListedNode::default() }
    });
    let complete = |node: ListedNode| {
        // The version that a node runs now takes precedence over the recorded one.
        let reported = hellos.iter().find(|hello| hello.node == node.id).map(|hello| hello.program.clone());
        let running = (node.id == me).then(Program::this).or(reported);
        let moving = Some(moving.get(&node.id).copied().unwrap_or(0));
        ListedNode { moving, version: running.map_or(node.version, version), ..node }
    };
    members.chain(leaving).chain(waiting).map(complete).collect()
}

pub(super) async fn describe(admin: &Admin, system: &SystemShard, name: &str) -> Result<Value, Refusal> {
    let nodes = list(admin, &ClusterMap::read(&system.raft.view())?).await;
    nodes.iter().find(|node| node.name == name).map(|node| json!(node)).ok_or_else(|| no_node(name))
}

/// Changes the placement of replicas in the records. The nodes that serve the shards then move the replicas.
pub(super) async fn change(
    call: AdminCall<'_>,
    state: Value,
    compute: impl Fn(&ClusterMap, &PlacementLimits<'_>) -> Result<Operation, Refused>,
) -> Result<Value, Refusal> {
    let idempotent = IdempotentRequest::of(call)?;
    let survey = ReplicaSurvey::take(call.admin).await;
    let moved = idempotent_request::change(call.system, idempotent.as_ref(), |map| {
        Ok((compute(map, &survey.placement_limits())?, state.clone()))
    })
    .await?;
    match moved {
        Changed::Now(answer) | Changed::Before(answer) => Ok(answer),
    }
}

/// Lets a drained member hold shards again, or makes a waiting new node a member.
pub(super) async fn undrain(call: AdminCall<'_>, name: &str) -> Result<Value, Refusal> {
    let AdminCall { admin, system, .. } = call;
    let state = json!({"node": name, "drained": false});
    if ClusterMap::read(&system.raft.view())?.node_named(name).is_some() {
        let compute =
            |map: &ClusterMap, limits: &PlacementLimits<'_>| moves::drain_node(map, name, false, limits);
        return change(call, state, compute).await;
    }
    let waiting = hello_all(&admin.member.links).await.into_iter();
    let new = waiting.filter(|hello| hello.cluster.is_none()).find(|hello| hello.name == name);
    let new = new.ok_or_else(|| no_node(name))?;
    let compute = |map: &ClusterMap, limits: &PlacementLimits<'_>| {
        check_new_member(map, name, &new.program)?;
        moves::add_node(map, new.node, name, &new.zone, limits)
    };
    change(call, state, compute).await
}

fn no_node(name: &str) -> Refusal {
    Refusal::new(Code::NotFound, format!("node {name:?} not found"))
}

pub(super) async fn replace(call: AdminCall<'_>, old: &str) -> Result<Value, Refusal> {
    let AdminCall { admin, system, request } = call;
    let idempotent = IdempotentRequest::of(call)?;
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
