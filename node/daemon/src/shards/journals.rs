//! Moves the journals of the replicas into the node's log, once the upgrade to cluster format 7 is finalized.

use std::sync::Arc;

use odgm_shard_protocol::object::GroupId;
use odgm_shard_server::cluster::{ClusterMap, Replication, formats};
use odgm_shard_server::supervision::Assigned;

use super::host::ShardHost;
use crate::directory::stores::Stores;

/// Switches the running replicas if the formats of `map` are the first to allow it. The data directory must be marked
/// with these formats.
pub(super) async fn follow(host: &Arc<ShardHost>, map: &ClusterMap) {
    if !host.stores.allow_formats(formats::common_formats(map)) {
        return;
    }
    let kind = Replication::Raft;
    let system = host.member.system().map(|system| Assigned {
        group: GroupId::SYSTEM,
        replica: system.raft.replica(),
        kind,
    });
    let running = map.placed().filter_map(|placed| {
        let (group, kind) = (placed.shard.group, placed.collection.record.spec.replication);
        Some(Assigned { group, replica: host.member.shards.get(group)?.record.replica, kind })
    });
    let (stores, replicas): (_, Vec<_>) = (host.stores.clone(), system.into_iter().chain(running).collect());
    let switching =
        move || replicas.into_iter().filter_map(|assigned| switch(&stores, assigned).err()).count();
    // The storage has recorded any damage.
    if let Err(error) = tokio::task::spawn_blocking(switching).await {
        tracing::error!(%error, "the task that moves the journals failed");
    }
}

/// Switches one open replica, if the formats allow it. Blocks on disk I/O.
///
/// # Errors
/// Fails if the journal does not continue the data.
pub(super) fn switch(
    stores: &Stores,
    Assigned { group, replica, kind }: Assigned,
) -> odgm_storage::Result<()> {
    match stores.journal_in_log(group, replica, kind) {
        Err(error @ odgm_storage::Error::Full { .. }) => {
            tracing::warn!(%group, %error, "the replica keeps its own journal until its next start");
            Ok(())
        }
        switched => switched,
    }
}
