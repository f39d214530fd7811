//! Log compaction: takes snapshots when they are due, purges the log that they cover, and removes old
//! snapshots.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use odgm_shard_protocol::object::ReplicaId;
use odgm_storage::log::{LogStatistics, RaftLogStorage};
use openraft_rt::{Instant, WatchReceiver};

use super::state_machine::{Raft, ReplicaState};
use crate::replication::raft::metrics::wait_until;
use crate::runtime::{Runtime, unix_ms, until_next_second};
use crate::{Error, Result};

/// Minimum interval between checks for superseded snapshots.
const SWEEP: Duration = Duration::from_secs(14);
/// Timeout after which a due snapshot is retried.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

/// A smaller log is kept, however few objects there are.
const OUTLIVING_BYTES: u64 = 8 << 20;
/// A log that grows by less than this between two checks has almost stopped growing.
const QUIET_BYTES: u64 = 1 << 20;
/// A follower that lacks at most this many entries gets them from the log.
const NEARLY_CAUGHT_UP: u64 = 32;

/// Takes snapshots as they become due and removes old ones, until dropped.
pub(crate) async fn run<R: Runtime>(
    raft: Raft<R>,
    state: Arc<ReplicaState>,
    log: Arc<dyn RaftLogStorage>,
    keep_entries: u64,
    started: R::Instant,
) {
    // A renewal flushes, which can cause the next merge. A replica that is written to therefore gets only one
    // for each scheduled snapshot.
    let (mut is_renewed, mut swept_at) = (false, None);
    let mut seen = log.statistics();
    loop {
        let (due, sweep) =
            (std::pin::pin!(state.growth.due()), std::pin::pin!(R::sleep(SWEEP + until_next_second::<R>())));
        let woken = select(due, sweep).await;
        let before = std::mem::replace(&mut seen, log.statistics());
        match woken {
            Either::Right(_) if has_outlived_data::<R>(&state, &before, &seen).await => {
                if let Err(error) = compact(&raft, &state, keep_entries, &[], SNAPSHOT_TIMEOUT).await {
                    tracing::warn!(%error, "failed to purge a log that is larger than its objects");
                }
            }
            Either::Left(_) => {
                let previous = raft.metrics().borrow_watched().snapshot.map(|id| id.index);
                if let Err(error) = snapshot(&raft, &state, SNAPSHOT_TIMEOUT).await {
                    tracing::warn!(%error, "failed to take a scheduled snapshot");
                } else {
                    // The retained entries may be large, so purge all that the previous snapshot covers.
                    purge(&raft, previous, keep_entries).await;
                }
                is_renewed = false;
                // Under load, snapshots can be due more often than the sweep.
                if let Err(error) = remove_old::<R>(&state, started).await {
                    tracing::warn!(%error, "failed to remove an old snapshot");
                }
            }
            Either::Right(_) if state.snapshots.current().is_none() => {}
            Either::Right(_) => {
                // A snapshot may have completed after its caller gave up.
                purge(&raft, None, keep_entries).await;
                let is_idle = std::mem::replace(&mut swept_at, state.applied()) == swept_at;
                let renewed = match remove_old::<R>(&state, started).await {
                    Ok(true) if is_idle || !is_renewed => {
                        is_renewed = true;
                        renew(&raft, &state).await
                    }
                    removed => removed.map(drop),
                };
                if let Err(error) = renewed {
                    tracing::warn!(%error, "failed to remove an old snapshot");
                }
            }
        }
    }
}

/// Returns whether a log that has almost stopped growing is much larger than the objects, as after their deletion. A
/// snapshot is then the cheaper way to catch up.
async fn has_outlived_data<R: Runtime>(
    state: &Arc<ReplicaState>,
    before: &LogStatistics,
    log: &LogStatistics,
) -> bool {
    if log.payload_bytes < OUTLIVING_BYTES || log.appended_bytes - before.appended_bytes >= QUIET_BYTES {
        return false;
    }
    let (state, bytes) = (state.clone(), log.payload_bytes);
    R::blocking(move || state.view().usage()).await.is_ok_and(|usage| 2 * usage.bytes < bytes)
}

/// Removes superseded snapshots, and refits a short log. Returns whether its snapshot is outdated.
async fn remove_old<R: Runtime>(state: &Arc<ReplicaState>, started: R::Instant) -> Result<bool> {
    let (state, now, unix) = (state.clone(), started.elapsed(), unix_ms(R::wall_clock()));
    R::blocking(move || {
        if state.growth.is_fitted() {
            state.snapshots.data_bytes().into_iter().for_each(|bytes| state.growth.fit_to(bytes));
        }
        state.snapshots.expire_transfers(R::uptime());
        state.snapshots.sweep(now, unix)?;
        Ok(state.snapshots.is_outdated()?)
    })
    .await
}

/// Starts a snapshot, even if nothing was applied since the last one.
async fn renew<R: Runtime>(raft: &Raft<R>, state: &Arc<ReplicaState>) -> Result<()> {
    // Most of the data reaches the disk here, while further commands are applied. With frequent snapshots, a second
    // flush for each would double the merges.
    if !state.growth.is_fitted() {
        let data = state.snapshots.data();
        R::blocking(move || data.flush()).await?;
    }
    raft.trigger().snapshot().await.map_err(|fatal| Error::Unavailable(fatal.to_string()))
}

/// Takes a snapshot and purges the log that it covers, except for the last entries that a follower still
/// needs. Followers in `by_snapshot` need no entries.
pub(crate) async fn compact<R: Runtime>(
    raft: &Raft<R>,
    state: &Arc<ReplicaState>,
    keep_entries: u64,
    by_snapshot: &[ReplicaId],
    timeout: Duration,
) -> Result<()> {
    snapshot(raft, state, timeout).await?;
    let upto = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let last = metrics.last_log_index.unwrap_or_default();
        let followers = metrics.replication.iter().flatten();
        let by_log = followers.filter(|(replica, _)| !by_snapshot.contains(&ReplicaId(**replica)));
        let matched = by_log.filter_map(|(_, matched)| *matched);
        let close =
            matched.map(|id| id.index).filter(|matched| matched.saturating_add(NEARLY_CAUGHT_UP) >= last);
        close.chain(metrics.snapshot.map(|id| id.index)).min()
    };
    purge(raft, upto, keep_entries).await;
    Ok(())
}

/// Purges up to an index, and further if more than `keep_entries` entries covered by the snapshot would
/// remain.
async fn purge<R: Runtime>(raft: &Raft<R>, upto: Option<u64>, keep_entries: u64) {
    let (snapshot, purged) = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.snapshot, metrics.purged.map(|id| id.index))
    };
    let upto = upto.max(snapshot.and_then(|id| id.index.checked_sub(keep_entries)));
    let Some(upto) = upto.filter(|upto| Some(*upto) > purged) else { return };
    if let Err(fatal) = raft.trigger().purge_log(upto).await {
        tracing::warn!(%fatal, "failed to purge the log after a snapshot");
    }
}

/// Takes a snapshot and waits for it to complete.
async fn snapshot<R: Runtime>(raft: &Raft<R>, state: &Arc<ReplicaState>, timeout: Duration) -> Result<()> {
    let metrics = raft.metrics();
    let Some(applied) = metrics.borrow_watched().last_applied.map(|id| id.index) else { return Ok(()) };
    if metrics.borrow_watched().snapshot.is_some_and(|id| id.index >= applied) {
        return Ok(());
    }
    renew(raft, state).await?;
    wait_until(raft, timeout, |metrics| metrics.snapshot.is_some_and(|id| id.index >= applied)).await
}
