//! The requests between nodes during a repartition, and their handling. A message is one byte that distinguishes
//! it from other messages, followed by bincode.

use std::time::Duration;

use bytes::Bytes;
use odgm_shard_protocol::object::{CollectionName, GroupId, NodeId, ObjectKey, Partition, ReplicaId};
use odgm_shard_server::codec;
use odgm_shard_server::repartition::{AdoptedKeys, Mark, partitioned_keys_of};
use odgm_shard_server::replication::Role;
use odgm_shard_server::state::{Gate, Handoff, Outcome, Refusal};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::{Class, PeerId, Rpc, RpcError, longest_way};
use serde::{Deserialize, Serialize};

use crate::member::Member;
use crate::member::table::RunningReplica;
use crate::reports::progress::Sending;

/// The first byte of a message.
pub(crate) const FAMILY: u8 = 4;
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Request {
    /// Stores a handoff in a new partition.
    Adopt(GroupId, Handoff),
    /// Lists the keys that a new partition has from an old one, given with its number of partitions.
    Keys { group: GroupId, old: (Partition, u32), after: Option<ObjectKey> },
    /// Describes the node's replicas of a collection, in both layouts.
    Report(CollectionName),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Reply {
    /// The handoff is stored. `had_earlier` tells whether it is not the first from its old partition.
    Adopted {
        had_earlier: bool,
    },
    /// The handoff does not follow the last one, so the copy must start again.
    OutOfOrder,
    Keys(AdoptedKeys),
    Report(Vec<ReplicaProgress>),
}

/// The state of one replica.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct ReplicaProgress {
    pub(super) group: GroupId,
    pub(super) replica: ReplicaId,
    pub(super) is_serving: bool,
    /// Whether clients can reach it.
    pub(super) answers: bool,
    pub(super) gate: Gate,
    pub(super) revision: u64,
    /// The numbers of objects and keys.
    pub(super) held: (u64, u64),
    /// Whether it has the collection's indexes.
    pub(super) is_indexed: bool,
    /// The root fingerprint of a divergent replica.
    pub(super) root: Option<String>,
    /// The progress of its copy, if it sends one.
    pub(super) sending: Option<Sending>,
    /// Whether the new partitions have its present state.
    pub(super) is_delivered: bool,
}

impl Rpc for Request {
    type Reply = Reply;

    fn encode(&self) -> Bytes {
        codec::encode_versioned(FAMILY, self).into()
    }

    fn decode_reply(response: &[u8]) -> Result<Reply, RpcError> {
        let reply: Option<Result<Reply, String>> = codec::decode_versioned(FAMILY, response);
        reply.ok_or(RpcError::Malformed)?.map_err(RpcError::Rejected)
    }

    fn delivery(&self, message_bytes: usize) -> (Class, Duration) {
        match self {
            Request::Report(_) => (Class::Log, REPORT_TIMEOUT),
            Request::Adopt(..) | Request::Keys { .. } => {
                (Class::Bulk, TRANSFER_TIMEOUT + longest_way(message_bytes))
            }
        }
    }
}

/// Sends a request to a node, which may be this one.
pub(super) async fn ask(member: &Member, node: NodeId, request: &Request) -> Result<Reply, RpcError> {
    if node == member.node {
        return handle(member, request.clone()).await.map_err(RpcError::Rejected);
    }
    member.links.ask(PeerId(node.0), request).await
}

/// Returns the reply to a message from another node.
pub(crate) async fn answer(member: &Member, message: &[u8]) -> Bytes {
    let reply = match codec::decode_versioned(FAMILY, message) {
        Some(request) => handle(member, request).await,
        None => Err("malformed request".to_owned()),
    };
    codec::encode_versioned(FAMILY, &reply).into()
}

async fn handle(member: &Member, request: Request) -> Result<Reply, String> {
    let running = |group| member.shards.get(group).ok_or("the new partition has not started yet");
    match request {
        Request::Adopt(group, handoff) => {
            let proposal = running(group)?.object.adopt(handoff).map_err(|error| error.to_string())?;
            let outcome = tokio::time::timeout(TRANSFER_TIMEOUT, proposal).await;
            match outcome.map_err(|_| "the write timed out")?.map_err(|error| error.to_string())? {
                Outcome::Done(done) => Ok(Reply::Adopted { had_earlier: done.version > 0 }),
                Outcome::Refused(Refusal::OutOfOrder) => Ok(Reply::OutOfOrder),
                _ => Err("the new partition is not ready yet".to_owned()),
            }
        }
        Request::Keys { group, old, after } => {
            let state = running(group)?.replica.state.clone();
            let barrier = tokio::time::timeout(TRANSFER_TIMEOUT, state.read_barrier()).await;
            barrier.map_err(|_| "the read timed out")?.map_err(|error| error.to_string())?;
            let partitioner = running(group)?.object.partitioner();
            blocking(move || partitioned_keys_of(&state.view(), partitioner, old, after.as_ref()))
                .await
                .map(Reply::Keys)
        }
        Request::Report(collection) => {
            let replicas = member.shards.all().into_iter().map(|(_, running)| running);
            let replicas: Vec<_> = replicas.filter(|running| running.collection == collection).collect();
            let reports = blocking(move || replicas.iter().map(|running| report(running)).collect());
            tokio::time::timeout(REPORT_TIMEOUT, reports)
                .await
                .map_err(|_| "the report timed out")?
                .map(Reply::Report)
        }
    }
}

fn report(running: &RunningReplica) -> odgm_shard_server::Result<ReplicaProgress> {
    let sending = running.sending.lock().unpoisoned().clone();
    let (view, digest) = (running.replica.state.view(), running.replica.mst.as_ref().map(|mst| mst.digest()));
    let (usage, mark) = (view.usage()?, Mark::of(&view)?);
    let is_serving = running.replica.state.status().borrow().role == Role::Serving;
    Ok(ReplicaProgress {
        group: running.group,
        replica: running.record.replica,
        is_serving,
        answers: is_serving && running.object.answers(),
        gate: view.gate(),
        revision: view.revision(),
        held: (usage.objects, usage.keys),
        is_indexed: view.indexes_settled()? && view.settings()?.indexes == running.settings.borrow().indexes,
        // The digest is updated after the change.
        root: digest.filter(|digest| digest.revision == view.revision()).map(|digest| digest.root),
        is_delivered: sending.as_ref().is_some_and(|sending| sending.delivered == Some(mark)),
        sending,
    })
}

pub(super) async fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> odgm_shard_server::Result<T> + Send + 'static,
) -> Result<T, String> {
    let result = tokio::task::spawn_blocking(read).await.map_err(|error| error.to_string())?;
    result.map_err(|error| error.to_string())
}
