//! Stops a node whose cluster was recovered without it. Its data is stale, and with other lost nodes it could
//! form a majority of the old cluster.
//!
//! The client sessions of two clusters need not be connected, so the cluster port is watched as well.

use std::time::Duration;

use futures_util::future::join_all;
use odgm_shard_protocol::object::NodeId;
use odgm_transport::link::{PeerId, RpcError};
use uuid::Uuid;

use crate::context::{Failure, NodeContext};
use crate::membership::succession;
use crate::peers::messages::{NodeReply, NodeRequest};

/// Interval at which connected nodes that are not members are queried.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Stops the node once a successor of its cluster appears on the cluster port.
pub(super) async fn watch(context: &NodeContext, cluster: Uuid) {
    let mut peers = context.links.watch();
    loop {
        if let Some(successor) = find_successor(context, cluster).await {
            return exit(context, successor).await;
        }
        tokio::select! {
            Ok(()) = peers.changed() => {}
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
    }
}

/// Queries the connected nodes that are not members. A recovered node is never a member: it has a new id.
pub(super) async fn find_successor(context: &NodeContext, cluster: Uuid) -> Option<Uuid> {
    let records = context.records();
    let strangers =
        context.links.peers().into_keys().filter(|peer| !records.nodes.contains_key(&NodeId(peer.0)));
    let clusters = join_all(strangers.map(|peer| cluster_of(context, peer))).await;
    clusters.into_iter().flatten().find(|other| succession::supersedes(*other, cluster))
}

async fn cluster_of(context: &NodeContext, peer: PeerId) -> Option<Uuid> {
    match context.links.ask(peer, &NodeRequest::Hello).await {
        Ok(NodeReply::Hello(hello)) => hello.cluster,
        Err(RpcError::OtherCluster(cluster)) => Some(cluster),
        _ => None,
    }
}

/// Stops serving clients at once, prevents later starts, and stops the node.
pub(super) async fn exit(context: &NodeContext, successor: Uuid) {
    if context.failure.borrow().is_some() {
        return;
    }
    let (stores, reason) = (context.stores.clone(), succession::refusal(&context.stores.dir, successor));
    let mut options = context.config.client_session();
    // Clients that cannot connect try their next endpoint.
    options.listen.clear();
    let recording =
        tokio::task::spawn_blocking(move || succession::record(&stores.disk, &stores.dir, successor));
    context.clients.leave(options, &context.config.cluster.root, reason.clone()).await;
    if let Ok(Err(error)) = recording.await {
        tracing::warn!(error = format!("{error:#}"), "failed to record that the cluster was superseded");
    }
    context.fail(Failure::Identity(reason));
}
