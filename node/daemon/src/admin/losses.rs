//! `@admin/cluster?op=losses` and `op=dismiss`: what the salvages of all nodes have lost.

use std::sync::Arc;

use futures_util::future::join_all;
use odgm_shard_protocol::object::NodeId;
use odgm_transport::link::{PeerId, RpcError};
use serde_json::{Value, json};

use super::handles::Admin;
use crate::directory::losses::{Loss, shard_name};
use crate::directory::stores::Stores;
use crate::peers::messages::{NodeReply, NodeRequest};

/// Returns the losses of all members, and the members that did not reply.
pub(super) async fn list(admin: &Admin, dismiss: bool) -> Value {
    let records = admin.member.records();
    let ask = async |id: NodeId| match id == admin.member.node {
        true => of_this_node(&admin.stores, dismiss).await.ok(),
        false => match admin.member.links.ask(PeerId(id.0), &NodeRequest::Losses { dismiss }).await {
            Ok(NodeReply::Losses(losses)) => Some(losses),
            // An earlier version salvages nothing.
            Err(RpcError::Unsupported) => Some(Vec::new()),
            _ => None,
        },
    };
    let nodes = records.node_records();
    let replies = join_all(nodes.iter().map(|node| ask(node.id))).await;
    let (mut losses, mut unanswered) = (Vec::new(), Vec::new());
    for (node, reply) in nodes.iter().zip(replies) {
        unanswered.extend(reply.is_none().then_some(&node.name));
        losses.extend(reply.into_iter().flatten().map(|loss| {
            json!({
            "node": node.name,
            "shard": shard_name(&records, loss.group),
            "ranges": loss.ranges,
            "has_other_replicas": loss.has_other_replicas,
            })
        }));
    }
    json!({"losses": losses, "unanswered": unanswered})
}

/// Returns the losses of this node.
pub(crate) async fn of_this_node(stores: &Arc<Stores>, dismiss: bool) -> Result<Vec<Loss>, String> {
    if !dismiss {
        return Ok(stores.losses.all());
    }
    let stores = stores.clone();
    let dismissed = tokio::task::spawn_blocking(move || stores.losses.dismiss()).await;
    dismissed.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}
