//! Stops replicas that the records no longer assign to this node, once their groups have released them, and
//! deletes them from disk.
//!
//! A Raft replica is released when it is no longer a group member. If every replica accepts writes, a replica
//! is released when the others have all of its writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use odgm_shard_protocol::object::{GroupId, ReplicaId};
use odgm_shard_server::cluster::map::Revised;
use odgm_shard_server::cluster::{ClusterMap, ReplicaRecord, ShardRecord};
use odgm_transport::link::PeerId;

use crate::member::system_requests::ask_system_shard;
use crate::member::table::RunningReplica;
use crate::peers::messages::{NodeReply, NodeRequest};
use crate::shards::host::ShardHost;

/// Requests that the records keep the old replica when they assign a new replica of the same group to this
/// node. A node cannot run both.
pub(super) async fn keep_replica(host: &Arc<ShardHost>, running: &RunningReplica) {
    let (group, replica) = (running.group, running.record.replica);
    match ask_system_shard(&host.member, NodeRequest::KeepReplica { group, replica }).await {
        Ok(()) => tracing::info!(%group, %replica, "cancelled replica removal"),
        Err(reason) => {
            tracing::warn!(%group, %replica, %reason, "failed to cancel replica removal")
        }
    }
}

/// Stops a replica that is no longer assigned to this node, and marks it for deletion. If its group has not
/// released it yet, leaves it running and returns `false`.
pub(super) async fn stop_when_released(
    host: &ShardHost,
    map: &ClusterMap,
    group: GroupId,
    running: Arc<RunningReplica>,
) -> bool {
    if let Some(shard) = map.placed().map(|placed| placed.shard).find(|shard| shard.group == group)
        && !is_released(host, shard, &running).await
    {
        return false;
    }
    running.close().await;
    host.member.shards.remove(group);
    host.member.shards.to_delete().insert((group, running.record.replica));
    true
}

/// Has this node removed from the [former nodes](odgm_shard_server::cluster::former) of the collections whose unassigned
/// replicas have stopped. Returns `false` if a retry is needed.
pub(super) async fn confirm_release(host: &ShardHost, map: &ClusterMap) -> bool {
    let shards = &host.member.shards;
    let is_released = |shard: &ShardRecord| {
        !shards.not_released().contains_key(&shard.group)
            && shards.get(shard.group).is_none_or(|running| shard.replicas.contains(&running.record))
    };
    let released = map.collections.iter().filter(|(_, Revised { record, .. })| {
        record.former_nodes.contains(&host.member.node) && record.shards.iter().all(is_released)
    });
    let collections = Vec::from_iter(released.map(|(name, _)| name.clone()));
    collections.is_empty()
        || ask_system_shard(&host.member, NodeRequest::Released { collections, revision: map.revision })
            .await
            .is_ok()
}

/// Deletes the marked replicas from the log and the disk. Returns `false` if a retry is needed.
pub(super) async fn delete_unwanted(host: &ShardHost) -> bool {
    let mut complete = true;
    let unwanted = host.member.shards.to_delete().clone();
    for (group, replica) in unwanted {
        let stores = host.stores.clone();
        let removed = tokio::task::spawn_blocking(move || stores.remove_replica(group, replica)).await;
        match removed {
            Ok(Ok(true)) => {
                tracing::info!(%group, %replica, "removed an unassigned replica");
                host.member.shards.to_delete().remove(&(group, replica));
            }
            // An in-flight reply holds the replica's files open.
            Ok(Ok(false)) => complete = false,
            Ok(Err(error)) => {
                tracing::error!(%group, error = format!("{error:#}"), "failed to remove a replica");
                complete = false;
            }
            Err(error) => {
                tracing::error!(%group, %error, "replica removal task failed");
                complete = false;
            }
        }
    }
    complete
}

/// Finds replicas on the disk that an earlier run of the node did not stop or delete.
///
/// If the records no longer list the group, its replica is deleted. This is safe even with stale records,
/// because group ids are never reused. If the group still exists, its replica runs until it is released.
///
/// Returns `false` if the records are not known yet or the disk cannot be read.
pub(super) async fn find_unwanted(host: &ShardHost, map: &ClusterMap) -> bool {
    let Some(counters) = &map.counters else { return false };
    let wanted: BTreeMap<GroupId, &ShardRecord> =
        map.placed().map(|placed| (placed.shard.group, placed.shard)).collect();
    let used_ids = GroupId(1)..GroupId(counters.record.next_group);
    let stores = host.stores.clone();
    match tokio::task::spawn_blocking(move || stores.replicas()).await {
        Ok(Ok(replicas)) => {
            for (group, replica) in replicas.into_iter().filter(|(group, _)| used_ids.contains(group)) {
                match wanted.get(&group) {
                    None => drop(host.member.shards.to_delete().insert((group, replica))),
                    Some(shard)
                        if shard.replicas.contains(&ReplicaRecord { replica, node: host.member.node }) => {}
                    Some(_) => drop(host.member.shards.not_released().insert(group, replica)),
                }
            }
            true
        }
        Ok(Err(error)) => {
            tracing::error!(error = format!("{error:#}"), "failed to list the replicas on disk");
            false
        }
        Err(error) => {
            tracing::error!(%error, "replica listing task failed");
            false
        }
    }
}

async fn is_released(host: &ShardHost, shard: &ShardRecord, running: &RunningReplica) -> bool {
    let replica = &running.replica;
    if replica.raft.is_some() {
        return is_removed_from_group(host, shard.group, running.record.replica).await;
    }
    let Some(mst) = &replica.mst else { return true };
    mst.place(shard.replicas.clone());
    // It accepts writes until it has handed over.
    if mst.holds() {
        return false;
    }
    match mst.push_all().await {
        Ok(()) => true,
        Err(error) => {
            tracing::warn!(group = %shard.group, %error, "cannot stop the replica yet: its writes have not all reached the other replicas");
            false
        }
    }
}

/// Whether a replica is no longer a member of its Raft group. The group sends nothing to a removed replica,
/// not even its removal, so this queries the node that serves the group.
pub(super) async fn is_removed_from_group(host: &ShardHost, group: GroupId, replica: ReplicaId) -> bool {
    let Some(serving) = host.member.liveness.statuses().server(group) else { return false };
    let request = NodeRequest::IsRemoved { group, replica };
    host.member.links.ask(PeerId(serving.0), &request).await == Ok(NodeReply::Done)
}
