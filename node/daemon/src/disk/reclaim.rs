//! Reclaims the disk space of deleted, expired and overwritten rows.
//!
//! While the disk policy requests space, a few deletes are enough to trigger a rewrite, and journals, the log
//! and old snapshots are also released. Otherwise a replica is rewritten when its files are mostly obsolete:
//! see [`garbage`].

mod garbage;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::{GroupId, ReplicaId};
use odgm_shard_server::replication::Reclaim;
use odgm_transport::uptime;
use tokio::time::Instant;

use self::garbage::{Garbage, is_mostly_obsolete};
use crate::disk::local::LocalDisk;
use crate::member::table::RunningReplica;

/// Minimum interval between rounds while disk space is low. If the last round took longer, its duration is
/// used instead.
const INTERVAL: Duration = Duration::from_secs(2);
/// While disk space is low, data is rewritten when more than one in this many rows has been deleted since the
/// last rewrite.
const COMPACT_RATIO: u64 = 64;
/// Minimum interval between rounds while disk space is not low.
const BACKGROUND_INTERVAL: Duration = Duration::from_secs(5);
/// Limit on the average read rate for counting live rows. It is based on bytes rather than time, so that a
/// busy machine does not postpone the next round.
const COUNT_BYTES_PER_SECOND: u64 = 16 << 20;

/// Reclaims space until the node stops.
pub(crate) async fn follow(disk: Arc<LocalDisk>) {
    let both = async { tokio::join!(while_short(&disk), in_background(&disk)) };
    disk.member.stop.run_until_cancelled(both).await;
}

/// Rewrites the data of a replica without the obsolete rows, and releases the files that held them: the
/// journals, and a few seconds later the checkpoint. Retained snapshot files are kept.
pub(crate) async fn compact(running: &RunningReplica) -> odgm_shard_server::Result<()> {
    let data = running.data.clone();
    blocking(move || data.compact().and_then(|()| data.give_back())).await?;
    match &running.replica.raft {
        Some(raft) => raft.renew_snapshot().await,
        None => Ok(()),
    }
}

async fn in_background(disk: &LocalDisk) {
    let mut known: BTreeMap<(GroupId, ReplicaId), Garbage> = BTreeMap::new();
    let mut counted_bytes = 0;
    loop {
        let pause = Duration::from_secs(std::mem::take(&mut counted_bytes) / COUNT_BYTES_PER_SECOND);
        uptime::pause(BACKGROUND_INTERVAL.max(pause)).await;
        let mut before = std::mem::take(&mut known);
        // A replica that is removed during the round must not be held open.
        let groups: Vec<GroupId> = disk.member.shards.all().into_iter().map(|(group, _)| group).collect();
        for running in groups.into_iter().filter_map(|group| disk.member.shards.get(group)) {
            let id = (running.group, running.record.replica);
            let garbage = before.remove(&id).unwrap_or_else(|| Garbage::new(disk.member.now()));
            let garbage = known.entry(id).or_insert(garbage);
            // A rewrite initially needs free space. If there is not enough, `while_short` decides.
            let has_space = disk.stores.storage.disk_measurement().shortage().is_none();
            if garbage.observe(running.data.churn(), disk.member.now())
                && has_space
                && let Err(error) = collect(disk, &running, garbage, &mut counted_bytes).await
                && !running.stop.is_cancelled()
            {
                tracing::warn!(group = %running.group, %error, "failed to reclaim the space of deleted data");
            }
        }
    }
}

/// Counts the live rows of a replica if a count is due, and rewrites the replica if it is mostly obsolete.
/// Bytes read without a resulting rewrite are added to `counted_bytes`.
async fn collect(
    disk: &LocalDisk,
    running: &RunningReplica,
    garbage: &mut Garbage,
    counted_bytes: &mut u64,
) -> odgm_shard_server::Result<()> {
    let data = running.data.clone();
    let (mut stored_bytes, [rows, ..]) =
        blocking(move || Ok((data.stored_bytes()?, data.statistics().rows))).await?;
    if let Some(raft) = &running.replica.raft {
        stored_bytes = stored_bytes.max(raft.checkpoint_bytes().await);
    }
    if !garbage.is_due(stored_bytes, rows, disk.member.now()) {
        return Ok(());
    }
    let data = running.data.clone();
    let is_obsolete = blocking(move || is_mostly_obsolete(&*data.view(), stored_bytes)).await;
    *counted_bytes += if matches!(is_obsolete, Ok(false)) { stored_bytes / 2 } else { 0 };
    // A failure backs off like a rewrite that did not help.
    garbage.note_count(!matches!(is_obsolete, Ok(false)), disk.member.now());
    if is_obsolete? {
        let (collection, partition) = (&running.collection, running.partition);
        tracing::info!(%collection, %partition, stored_bytes, "compacting a replica whose files are mostly obsolete");
        let _one = running.compacted.lock().await;
        compact(running).await?;
    }
    Ok(())
}

async fn while_short(disk: &LocalDisk) {
    let (mut deleted, mut pause) = (BTreeMap::new(), INTERVAL);
    loop {
        uptime::pause(pause).await;
        let began = Instant::now();
        match disk.take_reclaim() {
            Reclaim::Nothing => {}
            Reclaim::DeletedRows => rewrite_data(disk, &mut deleted).await,
            Reclaim::Everything => reclaim_everything(disk, &mut deleted).await,
        }
        pause = INTERVAL.max(began.elapsed());
    }
}

/// Rewrites the data first, because a snapshot retains the old data files. The logs are also purged during
/// the rewrite, which may be waiting for their space.
async fn reclaim_everything(disk: &LocalDisk, deleted: &mut BTreeMap<GroupId, u64>) {
    let mut rewriting = std::pin::pin!(rewrite_data(disk, deleted));
    let (mut is_rewritten, mut timeout) = (false, INTERVAL);
    while !is_rewritten {
        is_rewritten = tokio::time::timeout(timeout, &mut rewriting).await.is_ok();
        let began = Instant::now();
        purge_logs(disk).await;
        timeout = INTERVAL.max(began.elapsed());
    }
}

/// Rewrites one replica at a time. `deleted` holds each replica's delete count at its last rewrite.
async fn rewrite_data(disk: &LocalDisk, deleted: &mut BTreeMap<GroupId, u64>) {
    for (group, running) in disk.member.shards.all() {
        let (data, before) = (running.data.clone(), deleted.get(&group).copied().unwrap_or(0));
        let rewritten = blocking(move || {
            let held = data.statistics();
            let deletes = held.operations.deletes;
            let compacts = deletes.saturating_sub(before) * COMPACT_RATIO > held.rows.iter().sum();
            if compacts {
                data.compact()?;
            }
            data.give_back()?;
            Ok(if compacts { deletes } else { before })
        });
        match rewritten.await {
            Ok(deletes) => drop(deleted.insert(group, deletes)),
            Err(error) => tracing::warn!(%group, %error, "failed to reclaim the space of deleted data"),
        }
    }
}

async fn purge_logs(disk: &LocalDisk) {
    for (group, running) in disk.member.shards.all() {
        if let Some(raft) = &running.replica.raft
            && let Err(error) = raft.give_back().await
        {
            tracing::warn!(%group, %error, "failed to reclaim log space");
        }
    }
    if let Some(system) = disk.member.system()
        && let Err(error) = system.raft.give_back().await
    {
        tracing::debug!(%error, "failed to reclaim log space of the system shard");
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> odgm_storage::Result<T> + Send + 'static,
) -> odgm_shard_server::Result<T> {
    let joined = tokio::task::spawn_blocking(work).await;
    Ok(joined.map_err(|error| odgm_shard_server::Error::Internal(error.to_string()))??)
}
