//! `ROOT/@admin/health`: the view of the cluster. Every node answers from its own state, so this key works
//! when the rest of `@admin` does not.

use std::sync::Arc;

use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_server::containment::{contain, contain_future};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::admin::nodes::{ListedNode, describe_cluster};
use crate::admin::{collections, health_key};
use crate::clients::request::{self, AdminRequest, respond};
use crate::context::NodeContext;
use crate::health::assembly;
use crate::health::snapshot::NodeSnapshot;
use crate::health::view::ClusterView;

/// Capacity of the request queue. Further requests are rejected as busy.
const QUEUE: usize = 64;
/// Maximum number of overviews that wait for the reports of other nodes.
const OVERVIEWS: usize = 16;
/// Number of intervals of traffic in an overview.
const INTERVALS: usize = 5;

/// Serves until the node stops.
pub(crate) async fn serve(context: Arc<NodeContext>) {
    let (sender, mut queries) = mpsc::channel(QUEUE);
    let handler = request::queueing(sender);
    let declared = request::declare(&*context.host.client, health_key(&context.member), true, handler);
    if let Err(error) = &declared {
        return tracing::error!(error, "failed to serve @admin/health");
    }
    let mut overviews = JoinSet::new();
    while let Some(Some(query)) = context.member.stop.run_until_cancelled(queries.recv()).await {
        // Wildcard queries are rejected by the node that serves the system shard.
        if query.key.as_str() != health_key(&context.member) {
            continue;
        }
        match contain(|| AdminRequest::parse(&context.member.config.cluster.root, &query)).flatten() {
            Ok(request) if request.op.as_deref() == Some("overview") => {
                while overviews.try_join_next().is_some() {}
                if overviews.len() >= OVERVIEWS {
                    respond(query, Err(Refusal::new(Code::Busy, "too many overviews are being assembled")));
                    continue;
                }
                let context = context.clone();
                overviews.spawn(async move {
                    let overview = contain_future(assembly::overview(&context, INTERVALS)).await;
                    respond(query, overview.map(|overview| json!(overview)))
                });
            }
            request => respond(query, request.and_then(|request| contain(|| answer(&context, &request))?)),
        }
    }
}

fn answer(context: &NodeContext, request: &AdminRequest) -> Result<Value, Refusal> {
    match request.op.as_deref() {
        None => Ok(json!(ClusterView::of(NodeSnapshot::take(context)).availability)),
        Some("status") => Ok(status(context)),
        Some("slow") => Ok(assembly::slow_requests(context)),
        Some(op) => Err(request::unknown_op(op, "status, overview, slow")),
    }
}

/// Returns the replies of `cluster`, `nodes` and `collections`, computed from the local copy of the records,
/// which may be stale.
fn status(context: &NodeContext) -> Value {
    let view = ClusterView::of(NodeSnapshot::take(context));
    let (node, map) = (&view.node, &view.node.records);
    let mut collections = collections::list(&context.admin, map, Some("status"));
    // Omit the last known servers of unavailable shards.
    for (name, partition) in view.unserved() {
        if let Some(index) = map.collections.keys().position(|known| known.as_str() == name)
            && let Some(serving) = collections.pointer_mut(&format!("/{index}/shards/{partition}/serving"))
        {
            *serving = Value::Null;
        }
    }
    let nodes = view.members().map(|(record, state)| ListedNode::member(map, record, state));
    json!({
        "cluster": describe_cluster(&context.member, node.cluster, &node.other_clusters),
        "nodes": Vec::from_iter(nodes),
        "collections": collections,
        "health": view.availability,
    })
}
