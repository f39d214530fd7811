//! `ROOT/@admin/shards/{collection}/{partition}`: the administration of one shard, answered by the replica that serves
//! it.

use std::sync::Arc;

use base64::Engine;
use odgm_shard_protocol::object::{GroupId, ReplicaId};
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_server::replication::raft::RaftShard;
use odgm_shard_server::replication::{Role, ShardState};
use odgm_shard_server::runtime::CoreRuntime;
use odgm_transport::session::{Declaration, Query};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::clients::request::{self, AdminRequest};
use crate::member::leadership;
use crate::member::system_requests::ask_system_shard;
use crate::member::table::RunningReplica;
use crate::peers::messages::NodeRequest;
use crate::shards::check::check;
use crate::shards::host::ShardHost;
use crate::shards::{status, topics};

const QUEUE: usize = 16;
/// Maximum number of snapshot bytes in one reply.
const RANGE_BYTES: usize = 1 << 20;

/// Declares the key while this replica is serving and answers its queries, until cancelled.
pub(crate) async fn serve(host: Arc<ShardHost>, running: Arc<RunningReplica>, stop: CancellationToken) {
    let (sender, mut queries) = mpsc::channel::<Query>(QUEUE);
    let (mut status, mut limits) = (running.replica.state.status(), running.limits.subscribe());
    let mut declared: Option<Box<dyn Declaration>> = None;
    loop {
        let serves =
            status.borrow_and_update().role == Role::Serving && limits.borrow_and_update().mode.is_visible();
        if serves && declared.is_none() {
            let root = &host.member.config.cluster.root;
            let key = format!("{root}/@admin/shards/{}/{}", running.collection, running.partition);
            let served = request::declare(&*host.client, key, false, request::queueing(sender.clone()));
            declared =
                served.inspect_err(|error| tracing::error!(error, "failed to serve @admin/shards")).ok();
        } else if !serves {
            declared = None;
        }
        tokio::select! {
            () = stop.cancelled() => return,
            changed = status.changed() => if changed.is_err() { return },
            Ok(()) = limits.changed() => {}
            query = queries.recv() => if let Some(query) = query {
                let (host, running) = (host.clone(), running.clone());
                tokio::spawn(async move {
                    let answer = async |request: &AdminRequest| answer(&host, &running, request).await;
                    request::serve(&host.member.config.cluster.root, query, answer).await;
                });
            },
        }
    }
}

async fn answer(
    host: &Arc<ShardHost>,
    running: &RunningReplica,
    request: &AdminRequest,
) -> Result<Value, Refusal> {
    match request.op.as_deref() {
        None | Some("status") => Ok(describe(host, running)),
        Some("transfer") => transfer(host, running, request.parameter("to")).await,
        Some("snapshot") => {
            take_snapshot(running, request.parameter("rid")).await?;
            Ok(describe(host, running))
        }
        Some("snapshots") => {
            let listed = raft(running, "op=snapshots")?.snapshots().await?;
            Ok(listed.iter().map(status::snapshot).collect())
        }
        Some("export") => Ok(status::snapshot(&raft(running, "op=export")?.export().await?)),
        Some("check") => check(&host.consistency, running.group, request.parameter("rid")).await,
        Some("read") => read(running, request).await,
        Some("topics") => topics::list(running).await,
        Some("mark") => topics::mark(host, running, request.payload()).await,
        Some("compact") => {
            compact(running, request.parameter("rid")).await?;
            Ok(describe(host, running))
        }
        Some(op) => Err(request::unknown_op(
            op,
            "status, transfer, snapshot, snapshots, export, read, compact, check, topics or mark",
        )),
    }
}

/// Takes a snapshot and writes its file, which is retained according to `storage.snapshot.retain`. A retry
/// with the same request id waits for the same snapshot.
async fn take_snapshot(running: &RunningReplica, rid: Option<&str>) -> Result<(), Refusal> {
    let raft = raft(running, "op=snapshot")?;
    let mut last = running.snapshotted.lock().await;
    if rid.is_none() || last.as_deref() != rid {
        raft.export().await?;
        *last = rid.map(str::to_owned);
    }
    Ok(())
}

/// Rewrites the data of this replica without the deleted and overwritten rows. This can take minutes; a retry
/// with the same request id waits for the same compaction.
async fn compact(running: &RunningReplica, rid: Option<&str>) -> Result<(), Refusal> {
    let mut last = running.compacted.lock().await;
    if rid.is_some() && last.as_deref() == rid {
        return Ok(());
    }
    crate::disk::reclaim::compact(running).await?;
    *last = rid.map(str::to_owned);
    Ok(())
}

/// Reads a range of an exported snapshot.
async fn read(running: &RunningReplica, request: &AdminRequest) -> Result<Value, Refusal> {
    let wrong = |what: &str| Refusal::new(Code::InvalidParameter, format!("op=read requires {what}"));
    let id = request.parameter("id").and_then(|id| id.parse::<Uuid>().ok());
    let id = id.ok_or_else(|| wrong("id, as returned by op=export"))?;
    let offset = request.parameter("offset").and_then(|offset| offset.parse().ok());
    let offset = offset.ok_or_else(|| wrong("offset, a number of bytes"))?;
    let range = raft(running, "op=read")?.read_snapshot(id, offset, RANGE_BYTES).await?;
    let range = range.ok_or_else(|| {
        Refusal::new(Code::NotFound, format!("snapshot {id} is not on this replica: export again"))
    })?;
    Ok(json!({"base64": base64::engine::general_purpose::STANDARD.encode(range)}))
}

fn describe(host: &ShardHost, running: &RunningReplica) -> Value {
    status::shard(&host.member, running.group, running)
}

/// Returns the Raft replica. Fails for other kinds of collections.
fn raft<'a>(running: &'a RunningReplica, op: &str) -> Result<&'a RaftShard<CoreRuntime>, Refusal> {
    running.replica.raft.as_deref().ok_or_else(|| {
        let message =
            format!("{op} requires a raft collection: the replicas of this collection are independent");
        Refusal::new(Code::Unsupported, message)
    })
}

async fn transfer(
    host: &Arc<ShardHost>,
    running: &RunningReplica,
    to: Option<&str>,
) -> Result<Value, Refusal> {
    let map = host.member.records();
    let raft = raft(running, "op=transfer")?;
    let voters = raft.status().borrow().voters.clone();
    let others: Vec<(ReplicaId, String)> = voters
        .into_iter()
        .filter(|(replica, _)| *replica != raft.replica())
        .map(|(replica, node)| (replica, map.name_of(node)))
        .collect();
    if let Some(to) = to.filter(|to| *to == host.member.config.node.name) {
        prefer(host, running.group, raft.replica()).await;
        return Ok(json!({"serving": to}));
    }
    let targets = others.iter().filter(|(_, name)| to.is_none_or(|to| to == name));
    let targets: Vec<ReplicaId> = targets.map(|(replica, _)| *replica).collect();
    if targets.is_empty() {
        let names: Vec<&str> = others.iter().map(|(_, name)| name.as_str()).collect();
        let message = match to {
            None => "no other replica can serve".to_owned(),
            Some(to) => format!("{to:?} is not another voter; expected one of [{}]", names.join(", ")),
        };
        return Err(Refusal::new(Code::InvalidParameter, message));
    }
    let leader = leadership::transfer(&host.member, raft, &targets).await?;
    prefer(host, running.group, leader).await;
    Ok(json!({"serving": others.iter().find(|(replica, _)| *replica == leader).map(|(_, name)| name)}))
}

/// Records the replica chosen by the operator as preferred. Otherwise leadership would move back.
async fn prefer(host: &Arc<ShardHost>, group: GroupId, replica: ReplicaId) {
    if let Err(reason) = ask_system_shard(&host.member, NodeRequest::PreferReplica { group, replica }).await {
        tracing::warn!(%group, %reason, "failed to record the preferred replica; leadership may move away from it again");
    }
}
