//! `ROOT/@admin`: cluster administration. The node that serves the system shard handles requests for
//! collections, nodes and robots, and rejects keys that do not exist. Each shard handles requests about itself
//! ([`crate::shards::admin`]).

pub(crate) mod auto_join;
mod captures;
pub(crate) mod collections;
pub(crate) mod configured_collections;
mod fleet;
pub(crate) mod fuzz;
pub(crate) mod handles;
pub(crate) mod idempotent_request;
pub(crate) mod losses;
pub(crate) mod meta;
pub(crate) mod nodes;
mod promotion;
pub(crate) mod replica_survey;
pub(crate) mod zones;

use std::sync::Arc;

use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_server::cluster::{ClusterMap, moves};
use odgm_shard_server::replication::{Role, ShardState};
use odgm_transport::session::{Declaration, Query};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::admin::handles::{Admin, AdminCall};
use crate::clients::request::{self, AdminRequest};
use crate::member::Member;
use crate::member::system::{SYSTEM_GROUP, SystemShard};
use crate::shards::check;

/// Maximum number of queued requests. Further requests are rejected as busy.
const QUEUE: usize = 64;

/// Returns the one key below `@admin` that every node answers itself.
pub(crate) fn health_key(member: &Member) -> String {
    format!("{}/@admin/health", member.config.cluster.root)
}

/// Declares the keys and handles requests while this node serves the system shard. Runs until the node stops.
pub(crate) async fn serve(admin: Arc<Admin>) {
    let Some(system) = admin.member.system() else { return };
    let (sender, mut queries) = mpsc::channel::<Query>(QUEUE);
    let mut status = system.raft.status();
    let mut declared: Option<Box<dyn Declaration>> = None;
    loop {
        let serves = status.borrow_and_update().role == Role::Serving;
        if serves && declared.is_none() {
            // Declare all of `@admin`, so that keys that do not exist are also rejected.
            let key = format!("{}/@admin/**", admin.member.config.cluster.root);
            let served = request::declare(&*admin.clients, key, false, request::queueing(sender.clone()));
            declared = served.inspect_err(|error| tracing::error!(error, "failed to serve @admin")).ok();
        } else if !serves {
            declared = None;
        }
        tokio::select! {
            () = admin.member.stop.cancelled() => return,
            changed = status.changed() => if changed.is_err() { return },
            query = queries.recv() => if let Some(query) = query {
                let (admin, system) = (admin.clone(), system.clone());
                if query.key.as_str() == health_key(&admin.member) || is_shard(&admin, &system.map().borrow(), &query) {
                    continue;
                }
                tokio::spawn(async move {
                    let answer = async |request: &AdminRequest| answer(&admin, &system, request).await;
                    request::serve(&admin.member.config.cluster.root, query, answer).await;
                });
            },
        }
    }
}

/// Returns whether a query is for an existing shard, in which case the node that serves the shard answers it.
fn is_shard(admin: &Admin, map: &ClusterMap, query: &Query) -> bool {
    map.shards().any(|(collection, _, partition, _)| {
        query.key.as_str()
            == format!("{}/@admin/shards/{collection}/{partition}", admin.member.config.cluster.root)
    })
}

async fn answer(admin: &Admin, system: &SystemShard, request: &AdminRequest) -> Result<Value, Refusal> {
    let path: Vec<&str> = request.path.iter().map(String::as_str).collect();
    system.raft.read_barrier().await?;
    let call = AdminCall { admin, system, request };
    match (path.as_slice(), request.op.as_deref()) {
        (["collections"], op @ (None | Some("list" | "status"))) => Ok(collections::list(
            admin,
            &ClusterMap::read(&system.raft.view())?,
            op.filter(|op| *op != "list"),
        )),
        (["collections", name], None | Some("status")) => collections::describe(call, name),
        (["collections", name], Some("create" | "restore")) => collections::create(call, name).await,
        (["collections", name], Some("apply" | "plan")) => collections::apply(call, name).await,
        (["collections", name], Some("delete")) => collections::delete(call, name).await,
        (["collections", name], Some("update" | "restored")) => collections::update(call, name).await,
        (["collections", name], Some("promote" | "demote")) => collections::set_role(call, name).await,
        (["collections", name], Some("backed_up")) => collections::record_backup(call, name).await,
        (["collections", name], Some("robots")) => admin.fleet.roster(name, request.parameter("id")),
        (["collections", name], Some("adopt")) => fleet::adopt(call, name).await,
        (["collections", name], Some("repartition")) => collections::repartition(call, name).await,
        (["cluster"], None | Some("status")) => Ok(nodes::cluster(admin).await),
        (["cluster"], Some("finalize")) => nodes::finalize(admin, system).await,
        (["cluster"], Some(op @ ("losses" | "dismiss"))) => Ok(losses::list(admin, op == "dismiss").await),
        (["fleet"], None | Some("list")) => admin.fleet.robots().map(|robots| json!(robots)),
        (["fleet", robot, subset @ ..], Some("remove")) => {
            fleet::remove(call, robot, &subset.join("/")).await
        }
        (["fleet", _, ..], op) => Err(request::unknown_op(op.unwrap_or_default(), "remove")),
        (["system"], Some("check")) => {
            check::check(&admin.consistency, SYSTEM_GROUP, request.parameter("rid")).await
        }
        (["system"], op) => Err(request::unknown_op(op.unwrap_or_default(), "check")),
        (["nodes"], None | Some("list")) => {
            Ok(json!(nodes::list(admin, &ClusterMap::read(&system.raft.view())?).await))
        }
        (["nodes", name], None) => nodes::describe(admin, system, name).await,
        (["nodes", name], Some("replace")) => nodes::replace(call, name).await,
        (["nodes", name], Some("drain")) => {
            let state = json!({"node": name, "drained": true});
            nodes::change(call, state, |map, limits| moves::drain_node(map, name, true, limits)).await
        }
        (["nodes", name], Some("undrain")) => nodes::undrain(call, name).await,
        (["nodes", name], Some("remove")) => {
            let state = json!({"removed": name});
            nodes::change(call, state, |map, limits| moves::remove_node(map, name, limits)).await
        }
        (["collections", _], Some(op)) => Err(request::unknown_op(
            op,
            "status, create, update, apply, plan, delete, repartition, promote, demote, backed_up, robots, adopt, restore or restored",
        )),
        (["nodes", _], op) => {
            Err(request::unknown_op(op.unwrap_or_default(), "drain, undrain, remove or replace"))
        }
        (["cluster"], Some(op)) => Err(request::unknown_op(op, "status, finalize, losses or dismiss")),
        (["collections" | "nodes" | "fleet"], Some(op)) => Err(request::unknown_op(op, "list")),
        (["shards", collection, _], _) if admin.member.awaits_collection(collection) => Err(Refusal::new(
            Code::Unavailable,
            format!("collection {collection:?} has not been created yet"),
        )),
        (["shards", collection, partition], _) => {
            Err(Refusal::new(Code::NoCollection, format!("no shard {collection}/{partition}")))
        }
        _ => {
            let allowed = "cluster, health, collections[/NAME], nodes[/NAME], shards/COLLECTION/PARTITION, \
                           system, fleet[/ROBOT]";
            Err(Refusal::new(Code::InvalidKey, format!("valid keys under @admin/ are {allowed}")))
        }
    }
}
