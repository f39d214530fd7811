//! Handles requests from other nodes, except for shard replication traffic.

use std::sync::Arc;

use odgm_shard_protocol::object::NodeId;
use odgm_shard_server::cluster::ClusterMap;
use odgm_shard_server::liveness::{NODE_MESSAGE, decode, encode};
use odgm_shard_server::replication::ShardState;
use odgm_shard_server::replication::mst::MST_MESSAGE;
use odgm_shard_server::replication::raft::RAFT_MESSAGE;
use odgm_shard_server::supervision;
use odgm_transport::link::{Incoming, PeerId};
use tokio::sync::mpsc;
use tokio_util::task::TaskTracker;
use uuid::Uuid;

use crate::admin::configured_collections;
use crate::admin::losses;
use crate::clients::port::discovery;
use crate::context::NodeContext;
use crate::health::assembly;
use crate::member::{leadership, system_requests};
use crate::membership::bootstrap;
use crate::peers::messages::{Hello, NodeReply, NodeRequest};
use crate::shards::unordered;
use crate::{consistency, repartition};

/// Capacity of the request queue. Excess requests are dropped, and their senders retry.
const QUEUE: usize = 1024;

/// Forwards shard messages to their routers, and enqueues node requests.
pub(crate) fn receive(context: &Arc<NodeContext>) -> mpsc::Receiver<Incoming> {
    let (sender, receiver) = mpsc::channel(QUEUE);
    // The links keep the handler, and the node keeps the links.
    let node = Arc::downgrade(context);
    context.member.links.serve(Arc::new(move |incoming| {
        if let Some(context) = node.upgrade()
            && let Some(incoming) = context.host.volume.admit(incoming)
        {
            deliver(&context, &sender, incoming);
        }
    }));
    receiver
}

fn deliver(context: &NodeContext, requests: &mpsc::Sender<Incoming>, incoming: Incoming) {
    let NodeContext { member, host, .. } = context;
    match incoming.payload.first() {
        Some(&RAFT_MESSAGE) => host.factory.raft_router.receive(incoming),
        Some(&MST_MESSAGE) => host.factory.mst_router.receive(incoming),
        Some(&(NODE_MESSAGE | repartition::messages::FAMILY)) => {
            let Some(incoming) = member.liveness.receive(incoming) else { return };
            if let Some(request) = supervision::Request::decode(&incoming.payload) {
                return odgm_shard_server::start::answer(host.supervisor.clone(), request, incoming);
            }
            // If the queue is full, the message is dropped and its sender retries.
            let _ = requests.try_send(incoming);
        }
        _ => tracing::debug!(from = %incoming.from, "dropping a message of an unknown family"),
    }
}

/// Handles the requests in the queue until the node stops.
pub(crate) async fn serve(context: Arc<NodeContext>, mut incoming: mpsc::Receiver<Incoming>) {
    let tracker = TaskTracker::new();
    while let Some(Some(message)) = context.member.stop.run_until_cancelled(incoming.recv()).await {
        if message.payload.first() == Some(&repartition::messages::FAMILY) {
            let (context, Some(reply)) = (context.clone(), message.reply) else { continue };
            tracker.spawn(async move {
                let answer = repartition::messages::answer(&context.member, &message.payload);
                if let Some(answer) = context.member.stop.run_until_cancelled(answer).await {
                    reply.send(answer);
                }
            });
            continue;
        }
        let Some(request) = decode::<NodeRequest>(&message.payload) else {
            if let Some(reply) = message.reply {
                reply.unsupported();
            }
            continue;
        };
        let context = context.clone();
        tracker.spawn(async move {
            let reply = handle(&context, message.from, message.cluster, request).await;
            if let Some(channel) = message.reply {
                channel.send(encode(&reply));
            }
        });
    }
    tracker.close();
    tracker.wait().await;
}

async fn handle(context: &Arc<NodeContext>, from: PeerId, cluster: Uuid, request: NodeRequest) -> NodeReply {
    match request {
        NodeRequest::Hello => NodeReply::Hello(hello(context, from, cluster).await),
        NodeRequest::Session => NodeReply::Session(context.member.session_id.clone()),
        NodeRequest::Report { intervals } => {
            NodeReply::Report(Box::new(assembly::own::report(context, intervals).await))
        }
        NodeRequest::Applications => {
            NodeReply::Applications(Box::new(assembly::applications::report(context).await))
        }
        NodeRequest::Clients => NodeReply::Clients(assembly::clients::report(context)),
        NodeRequest::Losses { dismiss } => losses::of_this_node(&context.host.stores, dismiss)
            .await
            .map_or_else(NodeReply::Refused, NodeReply::Losses),
        NodeRequest::ClientEndpoint { own } => {
            discovery::reply(&context.member, &context.clients, cluster, own).await
        }
        NodeRequest::Bootstrap { cluster, members } => {
            if let Err(reason) = bootstrap::check_no_old_data(&context.host.stores, &context.host.enrolment) {
                return NodeReply::Refused(reason);
            }
            let enrolment = context.host.enrolment.clone();
            enrolled(tokio::task::spawn_blocking(move || enrolment.bootstrap(cluster, &members)).await)
        }
        NodeRequest::Join { cluster, record } => {
            let enrolment = context.host.enrolment.clone();
            enrolled(tokio::task::spawn_blocking(move || enrolment.join(cluster, &record)).await)
        }
        NodeRequest::ApplyCollection { collection } => {
            configured_collections::answer(&context.admin, NodeId(from.0), &collection).await
        }
        NodeRequest::CreateCollections { .. }
        | NodeRequest::KeepReplica { .. }
        | NodeRequest::PreferReplica { .. }
        | NodeRequest::Released { .. }
        | NodeRequest::RenewIncarnation { .. }
        | NodeRequest::Records => system_requests::answer(&context.member, NodeId(from.0), request).await,
        NodeRequest::AdoptUnordered { group, keys } => unordered::adopt(&context.member, group, keys),
        NodeRequest::StoreDelayedSamples => {
            leadership::store_delayed_samples(&context.member).await;
            NodeReply::Done
        }
        NodeRequest::IsRemoved { group, replica } => match context.member.raft(group) {
            Some(raft) if raft.is_without(replica) => NodeReply::Done,
            _ => NodeReply::Refused(
                "this node does not serve the group, or the group still depends on the replica".into(),
            ),
        },
        NodeRequest::Consistency { group, request } => NodeReply::Consistency(
            consistency::answer::answer(&context.host.consistency, group, request).await,
        ),
        NodeRequest::Replicas => NodeReply::Replicas {
            replicas: context.member.replica_reports(&context.host.supervisor),
            met: context.survey.known.met(context.member.now()),
            formats: context.member.shards.formats(),
        },
    }
}

fn enrolled(outcome: Result<Result<(), String>, tokio::task::JoinError>) -> NodeReply {
    match outcome {
        Ok(Ok(())) => NodeReply::Done,
        Ok(Err(reason)) => NodeReply::Refused(reason),
        Err(error) => NodeReply::Refused(error.to_string()),
    }
}

async fn hello(context: &NodeContext, from: PeerId, their_cluster: Uuid) -> Hello {
    let cluster = context.host.enrolment.cluster();
    let ours = cluster.is_some_and(|cluster| cluster == their_cluster);
    Hello {
        node: context.member.node,
        name: context.member.config.node.name.clone(),
        zone: context.member.config.node.zone.clone(),
        cluster,
        you_were_replaced: ours && was_removed(context, NodeId(from.0)).await,
        you_are_member: ours && is_member(context, NodeId(from.0)),
        holds_data: cluster.is_none() && context.host.stores.old_data.is_some(),
        auto_join: cluster.is_none()
            && context.host.stores.old_data.is_none()
            && context.member.config.cluster.auto_join,
        program: context.member.program(),
    }
}

fn is_member(context: &NodeContext, node: NodeId) -> bool {
    let system = context.member.system().filter(|system| system.serves());
    system.is_some_and(|system| system.map().borrow().nodes.contains_key(&node))
}

/// Whether a node was removed from this cluster. Only the leader of the system shard reports this, after a
/// quorum has confirmed its leadership, because other nodes may not know about a new member yet.
async fn was_removed(context: &NodeContext, node: NodeId) -> bool {
    let Some(system) = context.member.system().filter(|system| system.serves()) else { return false };
    if system.map().borrow().nodes.contains_key(&node) || system.raft.read_barrier().await.is_err() {
        return false;
    }
    match ClusterMap::read(&system.raft.view()) {
        Ok(map) => map.counters.is_some() && !map.nodes.contains_key(&node),
        Err(error) => {
            tracing::error!(%error, "failed to read the cluster records");
            false
        }
    }
}
