//! `ROOT/@admin/health`: the [`Availability`] of the cluster. Every node answers from its own state, so this key works
//! when the rest of `@admin` does not.

use std::sync::Arc;

use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_server::cluster::ClusterMap;
use odgm_shard_server::cluster::formats::{common_formats, held_back_by};
use odgm_shard_server::containment::{contain, contain_future};
use odgm_transport::KeyExpr;
use odgm_transport::session::Query;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::collections;
use super::request::{self, AdminRequest, respond};
use crate::context::NodeContext;
use crate::health::availability::Availability;
use crate::health::overview;
use crate::health::snapshot::NodeSnapshot;
use crate::member::Member;

/// Capacity of the request queue. Further requests are rejected as busy.
const QUEUE: usize = 64;
/// Maximum number of overviews that wait for the reports of other nodes.
const OVERVIEWS: usize = 16;
/// Number of intervals of traffic in an overview.
const INTERVALS: usize = 5;

fn key(member: &Member) -> String {
    format!("{}/@admin/health", member.config.cluster.root)
}

/// Whether [`serve`] answers this query.
pub(super) fn answers(member: &Member, query: &Query) -> bool {
    query.key.as_str() == key(member)
}

/// Serves until the node stops.
pub(crate) async fn serve(context: Arc<NodeContext>) {
    let (sender, mut queries) = mpsc::channel(QUEUE);
    let handler = request::queueing(sender);
    let declared = KeyExpr::try_from(key(&context.member))
        .map_err(|error| error.to_string())
        .and_then(|key| context.host.client.serve(&key, true, handler).map_err(|error| error.to_string()));
    if let Err(error) = &declared {
        return tracing::error!(error, "failed to serve @admin/health");
    }
    let mut overviews = JoinSet::new();
    while let Some(Some(query)) = context.member.stop.run_until_cancelled(queries.recv()).await {
        // Wildcard queries are rejected by the node that serves the system shard.
        if !answers(&context.member, &query) {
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
                    respond(query, contain_future(overview::overview(&context, INTERVALS)).await)
                });
            }
            request => respond(query, request.and_then(|request| contain(|| answer(&context, &request))?)),
        }
    }
}

fn answer(context: &NodeContext, request: &AdminRequest) -> Result<Value, Refusal> {
    match request.op.as_deref() {
        None => Ok(json!(Availability::of(&NodeSnapshot::take(context)))),
        Some("status") => Ok(status(context)),
        Some("slow") => Ok(overview::slow_requests(context)),
        Some(op) => Err(request::unknown_op(op, "status, overview, slow")),
    }
}

/// Returns the replies of `cluster`, `nodes` and `collections`, computed from the local copy of the records,
/// which may be stale.
fn status(context: &NodeContext) -> Value {
    let node = NodeSnapshot::take(context);
    let (health, map, config) = (Availability::of(&node), &node.records, &context.member.config.cluster);
    json!({
        "cluster": {
            "id": node.cluster, "name": config.name, "root": config.root,
            "others_met": node.other_clusters,
            "formats": common_formats(map), "formats_wait_for": held_back_by(map),
        },
        "nodes": nodes(map, &health),
        "collections": collections(context, map, &health),
        "health": health,
    })
}

fn nodes(map: &ClusterMap, health: &Availability) -> Value {
    let nodes = map.nodes.values().map(|node| &node.record).map(|node| {
        let state = match (health.absent.contains(&node.name), node.drained) {
            (true, _) => "absent",
            (false, true) => "drained",
            (false, false) => "present",
        };
        json!({
            "name": node.name, "id": node.id, "zone": node.zone, "state": state,
            "replicas": map.replicas_on(node.id),
            // Unknown without querying the other nodes.
            "moving": null,
            "version": Some(&node.program.version).filter(|version| !version.is_empty()),
        })
    });
    nodes.collect()
}

/// Lists the collections, omitting the last known servers of unavailable shards.
fn collections(context: &NodeContext, map: &ClusterMap, health: &Availability) -> Value {
    let mut listed = collections::list(&context.admin, map);
    for shard in health.without_majority.iter().chain(&health.without_leader) {
        let Some((name, partition)) = shard.split_once('/') else { continue };
        let index = map.collections.keys().position(|known| known.as_str() == name);
        let path = index.map(|index| format!("/{index}/shards/{partition}/serving"));
        if let Some(serving) = path.and_then(|path| listed.pointer_mut(&path)) {
            *serving = Value::Null;
        }
    }
    listed
}
