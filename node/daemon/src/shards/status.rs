//! The status of one replica, as JSON.

use odgm_shard_protocol::object::{GroupId, ReplicaId};
use odgm_shard_server::replication::mst::MstShard;
use odgm_shard_server::replication::raft::RaftShard;
use odgm_shard_server::replication::{Opened, ShardState};
use odgm_shard_server::runtime::CoreRuntime;
use odgm_storage::snapshot::SnapshotInfo;
use serde_json::{Value, json};

use crate::member::Member;
use crate::member::table::RunningReplica;

/// Returns the status of a data shard replica.
pub(crate) fn shard(member: &Member, group: GroupId, running: &RunningReplica) -> Value {
    let Opened { state, raft, mst } = &running.replica;
    let mut shown = replica(member, (group, running.record.replica), &**state, raft.as_deref());
    shown["collection"] = json!(running.collection.as_str());
    shown["partition"] = json!(running.partition.0);
    shown["incarnation"] = json!(running.incarnation);
    if let Some(mst) = mst {
        shown["digest"] = digest(mst);
    }
    shown
}

/// Returns the digest and traffic of a replica that accepts writes independently. Replicas with equal roots
/// are equal.
fn digest(mst: &MstShard<CoreRuntime>) -> Value {
    let digest = mst.digest();
    let traffic = digest.traffic;
    json!({
        "root": digest.root,
        "items": digest.items,
        "tombstones": digest.tombstones,
        // Always 0; kept for programs written for earlier versions.
        "held": 0,
        "exchanged": {
            "requests": traffic.requests, "pages": traffic.pages,
            "given": traffic.given, "received": traffic.received,
            "bytes_sent": traffic.bytes_sent, "bytes_received": traffic.bytes_received,
        },
    })
}

pub(crate) fn replica(
    member: &Member,
    (group, replica): (GroupId, ReplicaId),
    state: &dyn ShardState,
    raft: Option<&RaftShard<CoreRuntime>>,
) -> Value {
    let status = raft.map_or_else(|| state.status().borrow().clone(), RaftShard::present_status);
    // The status may be a few milliseconds old, so read the current position.
    let applied = raft.map_or(status.applied, RaftShard::applied);
    let map = member.records();
    let members = |members: &[(ReplicaId, odgm_shard_protocol::object::NodeId)]| -> Value {
        members
            .iter()
            .map(|(replica, node)| json!({"replica": replica, "node": map.name_of(*node)}))
            .collect()
    };
    let progress = raft.map(RaftShard::progress).unwrap_or_default();
    let lag: Value = progress
        .iter()
        .map(|other| json!({"replica": other.replica, "matched": other.matched, "lag": other.lag}))
        .collect();
    json!({
        "group": group,
        "replica": replica,
        "role": format!("{:?}", status.role).to_lowercase(),
        "serving": status.serving.map(|node| map.name_of(node)),
        "term": status.term,
        "hibernates": raft.is_some_and(RaftShard::hibernates),
        "revision": state.view().revision(),
        "applied": applied.map(|position| position.index),
        "log": {"last": status.last_log_index, "purged": status.purged_log_index, "snapshot": status.snapshot_index},
        "voters": members(&status.voters),
        "learners": members(&status.learners),
        "progress": lag,
        "failure": status.failure,
    })
}

/// Describes a snapshot as JSON.
pub fn snapshot(info: &SnapshotInfo) -> Value {
    let position = info.meta.position;
    json!({
        "id": info.meta.id.to_string(),
        "term": position.map(|position| position.term),
        "index": position.map(|position| position.index),
        "created_unix_ms": info.created_unix_ms,
        "content_bytes": info.content_bytes,
        "stored_bytes": info.stored_bytes,
        "content_hash": format!("{:032x}", info.content_hash),
        "compression": info.compression,
    })
}
