//! The Raft replicas of this node, including the system shard.

use std::sync::Arc;

use odgm_shard_protocol::object::{CollectionName, GroupId};
use odgm_shard_server::replication::raft::RaftShard;
use odgm_shard_server::runtime::CoreRuntime;
use tokio_util::sync::CancellationToken;

use crate::member::Member;
use crate::member::system::SYSTEM_GROUP;

/// A Raft replica on this node.
#[derive(Debug, Clone)]
pub(super) struct LocalReplica {
    /// `collection/partition`.
    pub(super) shard: String,
    pub(super) raft: Arc<RaftShard<CoreRuntime>>,
    /// Cancelled when the replica is closed. Its files cannot be removed while a task holds it.
    pub(super) stop: CancellationToken,
}

impl LocalReplica {
    pub(super) fn of(member: &Member, group: GroupId) -> Option<Self> {
        if group == SYSTEM_GROUP {
            let shard = format!("{}/0", CollectionName::system());
            return Some(LocalReplica { shard, raft: member.raft(group)?, stop: member.stop.clone() });
        }
        let running = member.shards.get(group)?;
        let shard = format!("{}/{}", running.collection, running.partition);
        Some(LocalReplica { shard, raft: running.replica.raft.clone()?, stop: running.stop.clone() })
    }
}

/// Returns all Raft replicas of this node.
pub(super) fn rafts(member: &Member) -> Vec<Arc<RaftShard<CoreRuntime>>> {
    let data = member.shards.all().into_iter().filter_map(|(_, running)| running.replica.raft.clone());
    member.raft(SYSTEM_GROUP).into_iter().chain(data).collect()
}
