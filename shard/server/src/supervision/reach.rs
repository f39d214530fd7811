//! Finds the peers and routers that could not follow a transfer. In `peer` mode they reach only the nodes to which they
//! are connected, and they need some seconds to reconnect to a node that has restarted.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use odgm_transport::Session;
use odgm_transport::link::{Links, PeerId};
use odgm_transport::session::ConnectedClient;
use odgm_transport::timer::BoxFuture;

use super::messages::{Message, Reply};
use super::supervisor::Supervisor;
use crate::runtime::Runtime;

/// The time in which peers reconnect to a node that has returned. By default, zenoh retries every 4 s at most.
pub(super) const SETTLED: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl<R: Runtime> Supervisor<R> {
    /// Waits while a node that has just started lacks a peer or router of this one, for a few seconds at most.
    pub fn await_peers(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let waits =
                Vec::from_iter(self.links().peers().into_keys().map(|node| self.await_peers_at(node)));
            let _ = R::timeout(SETTLED, join_all(waits)).await;
        })
    }

    async fn await_peers_at(&self, node: PeerId) {
        let Some(session) = self.host.client_session() else { return };
        while Unconnected::to::<R>(node, session.clone(), self.links()).await.may_connect {
            R::sleep(POLL_INTERVAL).await;
        }
    }
}

/// The peers and routers of this node that are not connected to a target.
#[derive(Debug, Default)]
pub(super) struct Unconnected {
    addresses: Vec<String>,
    /// Whether there are any, and the target has just started.
    may_connect: bool,
}

impl Unconnected {
    /// Finds none if the target does not reply, or is of an earlier version.
    pub(super) async fn to<R: Runtime>(target: PeerId, session: Arc<dyn Session>, links: &Links) -> Self {
        let own = unrouted_clients::<R>(session).await;
        if own.is_empty() {
            return Self::default();
        }
        let Ok(Reply::Peers { ids, expects_more }) = links.ask(target, &Message::Peers).await else {
            return Self::default();
        };
        let missing = own.into_iter().filter(|client| !ids.contains(&client.id));
        let addresses = Vec::from_iter(missing.map(|client| client.address.unwrap_or(client.id)));
        Unconnected { may_connect: expects_more && !addresses.is_empty(), addresses }
    }

    pub(super) fn count(&self) -> usize {
        self.addresses.len()
    }

    pub(super) fn warn(&self, shard: &str) {
        if !self.addresses.is_empty() {
            tracing::warn!(
                shard,
                peers = self.addresses.join(" "),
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
