//! Finds the peers and routers that could not follow a transfer. In `peer` mode they reach only the nodes to which they
//! are connected, and they need some seconds to reconnect to a node that has restarted.

use std::sync::Arc;

use odgm_transport::Session;
use odgm_transport::link::{Links, PeerId};
use odgm_transport::session::ConnectedClient;

use super::messages::{Message, Reply};
use crate::runtime::Runtime;
use crate::shard::ObjectShard;

/// The addresses of the peers and routers of this node that are not connected to a target.
#[derive(Debug, Default)]
pub(super) struct Unconnected(Vec<String>);

impl Unconnected {
    /// Finds none if the target does not reply, or is of an earlier version.
    pub(super) async fn to<R: Runtime>(target: PeerId, object: &ObjectShard<R>, links: &Links) -> Self {
        let own = unrouted_clients::<R>(object.session()).await;
        if own.is_empty() {
            return Self::default();
        }
        let Ok(Reply::Peers(ids)) = links.ask(target, &Message::Peers).await else { return Self::default() };
        let missing = own.into_iter().filter(|client| !ids.contains(&client.id));
        Unconnected(missing.map(|client| client.address.unwrap_or(client.id)).collect())
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    pub(super) fn warn(&self, shard: &str) {
        if !self.0.is_empty() {
            tracing::warn!(
                shard,
                peers = self.0.join(" "),
                "transferring leadership to a node that these peers are not connected to; their plain puts are lost \
                 until they connect"
            );
        }
    }
}

pub(super) async fn unrouted_clients<R: Runtime>(session: Arc<dyn Session>) -> Vec<ConnectedClient> {
    if session.blocks() {
        R::blocking_on_network(move || session.unrouted_clients()).await
    } else {
        Vec::new()
    }
}
