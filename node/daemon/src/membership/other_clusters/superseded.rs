//! Stops a node whose cluster was recovered without it. Its data is stale, and with other lost nodes it could
//! form a majority of the old cluster.
//!
//! The client sessions of two clusters need not be connected, so the cluster port is watched as well.

use std::time::Duration;

use futures_util::future::join_all;
use odgm_shard_protocol::object::NodeId;
use odgm_transport::link::{PeerId, RpcError};
use uuid::Uuid;

use crate::member::Failure;
use crate::membership::other_clusters::known::Survey;
use crate::membership::succession;
use crate::peers::messages::{NodeReply, NodeRequest};

/// Interval at which connected nodes that are not members are queried.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Stops the node once a successor of its cluster appears on the cluster port.
pub(super) async fn watch(survey: &Survey, cluster: Uuid) {
    let mut peers = survey.member.links.watch();
    loop {
        if let Some(successor) = find_successor(survey, cluster).await {
            return exit(survey, successor).await;
        }
        tokio::select! {
            Ok(()) = peers.changed() => {}
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
    }
}

/// Queries the connected nodes that are not members. A recovered node is never a member: it has a new id.
pub(super) async fn find_successor(survey: &Survey, cluster: Uuid) -> Option<Uuid> {
    let records = survey.member.records();
    let strangers =
        survey.member.links.peers().into_keys().filter(|peer| !records.nodes.contains_key(&NodeId(peer.0)));
    let clusters = join_all(strangers.map(|peer| cluster_of(survey, peer))).await;
    clusters.into_iter().flatten().find(|other| succession::supersedes(*other, cluster))
}

async fn cluster_of(survey: &Survey, peer: PeerId) -> Option<Uuid> {
    match survey.member.links.ask(peer, &NodeRequest::Hello).await {
        Ok(NodeReply::Hello(hello)) => hello.cluster,
        Err(RpcError::OtherCluster(cluster)) => Some(cluster),
        _ => None,
    }
}

/// Stops serving clients at once, prevents later starts, and stops the node.
pub(super) async fn exit(survey: &Survey, successor: Uuid) {
    if survey.member.failure.borrow().is_some() {
        return;
    }
    let (stores, reason) = (survey.stores.clone(), succession::refusal(&survey.stores.dir, successor));
    let mut options = survey.member.config.client_session();
    // Clients that cannot connect try their next endpoint.
    options.listen.clear();
    let recording =
        tokio::task::spawn_blocking(move || succession::record(&stores.disk, &stores.dir, successor));
    survey.clients.leave(options, &survey.member.config.cluster.root, reason.clone()).await;
    if let Ok(Err(error)) = recording.await {
        tracing::warn!(error = format!("{error:#}"), "failed to record that the cluster was superseded");
    }
    survey.member.fail(Failure::Identity(reason));
}
