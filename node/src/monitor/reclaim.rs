//! Reclaims space that is no longer used, while the disk is nearly full: deleted rows, journals, the log and old snapshots.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use odgm_shard::object::GroupId;
use tokio::time::Instant;

use crate::context::NodeContext;

/// The least time between two rounds. It is longer when the last round took longer.
const INTERVAL: Duration = Duration::from_secs(2);
/// Data are rewritten when more than one in this many of their rows was deleted since the last time.
const COMPACT_RATIO: u64 = 64;

/// Reclaims space whenever some is wanted, until the node stops.
pub(crate) async fn follow(context: Arc<NodeContext>) {
    let (mut deleted, mut pause) = (BTreeMap::new(), INTERVAL);
    while context.stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
        let begun = Instant::now();
        if context.low_disks.reclaim_wanted.swap(false, Ordering::Relaxed) {
            context.stop.run_until_cancelled(round(&context, &mut deleted)).await;
        }
        pause = INTERVAL.max(begun.elapsed());
    }
}

/// The data first, because a snapshot keeps their old files. But also meanwhile: they may wait for just that room.
async fn round(context: &NodeContext, deleted: &mut BTreeMap<GroupId, u64>) {
    let mut rewriting = std::pin::pin!(rewrite_data(context, deleted));
    let (mut is_rewritten, mut patience) = (false, INTERVAL);
    while !is_rewritten {
        is_rewritten = tokio::time::timeout(patience, &mut rewriting).await.is_ok();
        let begun = Instant::now();
        purge_logs(context).await;
        patience = INTERVAL.max(begun.elapsed());
    }
}

/// One replica after the other. `deleted` has for each how many rows had been deleted when it was last rewritten.
async fn rewrite_data(context: &NodeContext, deleted: &mut BTreeMap<GroupId, u64>) {
    for (group, running) in context.shards.all() {
        let (data, before) = (running.data.clone(), deleted.get(&group).copied().unwrap_or(0));
        let rewritten = tokio::task::spawn_blocking(move || {
            let held = data.statistics();
            let deletes = held.operations.deletes;
            let compacts = deletes.saturating_sub(before) * COMPACT_RATIO > held.rows.iter().sum();
            if compacts {
                data.compact()?;
            }
            data.give_back()?;
            Ok::<_, odgm_storage::Error>(if compacts { deletes } else { before })
        });
        match rewritten.await {
            Ok(Ok(deletes)) => drop(deleted.insert(group, deletes)),
            Ok(Err(error)) => tracing::warn!(%group, %error, "the data of a shard gave no room back"),
            Err(error) => tracing::error!(%group, %error, "giving room back failed"),
        }
    }
}

async fn purge_logs(context: &NodeContext) {
    for (group, running) in context.shards.all() {
        if let Some(raft) = &running.replica.raft
            && let Err(error) = raft.give_back().await
        {
            tracing::warn!(%group, %error, "the log of a shard gave no room back");
        }
    }
    if let Some(system) = context.system()
        && let Err(error) = system.raft.give_back().await
    {
        tracing::debug!(%error, "the system shard gave no room back");
    }
}
