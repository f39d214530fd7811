//! The round trips by which a [transfer](super::transfer()) waits for declarations and requests that are on their way.
//!
//! A peer or router can reach a leader through any node, so every node probes its own.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use odgm_transport::Session;
use odgm_transport::link::{Links, PeerId, RpcError};
use odgm_transport::session::Probe;

use super::messages::Message;
use crate::planted::{Bug, planted};
use crate::runtime::Runtime;
use crate::shard::ObjectShard;

/// How long a peer or router may take to answer. The successor holds all requests meanwhile.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for the messages that have reached a node to pass its relay and zenoh, and for declarations to travel on.
const PROPAGATION: Duration = Duration::from_millis(50);

/// Waits for the requests that any node, peer or router has sent so far.
pub(super) async fn await_requests<R: Runtime>(object: &ObjectShard<R>, links: &Links) {
    let responsive = probe_cluster(object, links).await;
    R::sleep(PROPAGATION).await;
    ask_nodes(links, responsive, &Message::Ping, &object.name()).await;
}

/// Waits for a round trip to all nodes, and to their peers and routers. Returns the nodes that replied in time.
pub(super) async fn probe_cluster<R: Runtime>(object: &ObjectShard<R>, links: &Links) -> Vec<PeerId> {
    let (shard, nodes) = (object.name(), links.peers().into_keys().collect());
    let probe = Message::Probe { shard: shard.clone() };
    join(probe_routers::<R>(object.session(), &shard), ask_nodes(links, nodes, &probe, &shard)).await.1
}

/// Waits for a round trip to each peer or router of this node.
pub(super) async fn probe_routers<R: Runtime>(session: Arc<dyn Session>, shard: &str) {
    if session.blocks() {
        let probes = R::blocking_on_network(move || session.probe_routers()).await;
        let wait = async |Probe { peer, answered, .. }| {
            if R::timeout(PROBE_TIMEOUT, answered).await.is_err() {
                warn_of_late(shard, &peer);
            }
        };
        join_all(probes.into_iter().map(wait)).await;
    }
}

/// Returns the nodes that replied in time. The refusal by an earlier version is a round trip too.
async fn ask_nodes(links: &Links, nodes: Vec<PeerId>, message: &Message, shard: &str) -> Vec<PeerId> {
    if planted(Bug::CloseBeforeRoundTrip) {
        return Vec::new();
    }
    let ask = async |node: PeerId| match links.ask(node, message).await {
        Err(RpcError::Undelivered(_)) => {
            warn_of_late(shard, &format!("node {}", node.0));
            None
        }
        _ => Some(node),
    };
    join_all(nodes.into_iter().map(ask)).await.into_iter().flatten().collect()
}

/// The sender of a query notices that it has no reply, but that of a plain put cannot.
fn warn_of_late(shard: &str, unconfirmed: &str) {
    tracing::warn!(
        shard,
        unconfirmed,
        "transferring leadership without waiting for a slow connection; plain puts on it may be lost"
    );
}
