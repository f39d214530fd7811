//! Collects the clients of this node and of the nodes that it reaches.

use futures_util::future::join_all;
use odgm_shard_protocol::object::NodeId;

use crate::clients::access::user_of;
use crate::context::NodeContext;
use crate::peers::messages::{NodeReply, NodeRequest};
use crate::reports::clients::{Client, NodeClients, combine};

/// Maximum number of clients that a node lists.
const LISTED: usize = 500;

pub(crate) async fn of_cluster(context: &NodeContext) -> Vec<NodeClients> {
    let (records, links) = (context.member.records(), &context.member.links);
    let members = links.peers().into_keys().filter(|peer| records.nodes.contains_key(&NodeId(peer.0)));
    let others = members.map(|peer| async move {
        match links.ask(peer, &NodeRequest::Clients).await {
            Ok(NodeReply::Clients(report)) => Some(report),
            _ => None,
        }
    });
    combine(join_all(others).await.into_iter().flatten().chain([report(context)]).collect())
}

/// Returns this node's part.
pub(crate) fn report(context: &NodeContext) -> NodeClients {
    let config = &context.member.config;
    let mut clients = context.host.client.clients();
    clients.sort_by_key(|client| client.age);
    let connected = clients.len();
    let listed = clients.into_iter().take(LISTED).map(|client| Client {
        id: client.id,
        mode: client.mode,
        address: client.address,
        user: client.login.as_deref().and_then(user_of).map(str::to_owned),
        certificate: client.certificate,
        connected_ms: client.age.as_millis() as u64,
    });
    NodeClients {
        node: config.node.name.clone(),
        configured_id: config.zenoh.config.get("id").and_then(|id| Some(id.as_str()?.to_owned())),
        connected,
        listed: listed.collect(),
    }
}
