//! Frees disk space in the [order](odgm_shard_server::replication::reclaim_order) that costs users the least.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::NodeId;
use odgm_shard_server::replication::reclaim_order::{
    ReclaimOrder, Shortfall, Stage, needs_short_disks, reported_spare_bytes,
};
use odgm_shard_server::replication::{DiskPolicy, Reclaim, Role};
use odgm_storage::composite::DiskMeasurement;
use odgm_transport::uptime;
use tokio::sync::watch;

use crate::disk::local::LocalDisk;
use crate::member::table::RunningReplica;

/// The time between two rounds.
const INTERVAL: Duration = Duration::from_millis(500);
/// The least time between two flushes of everything, while writes are refused.
const GIVE_BACK_INTERVAL: Duration = Duration::from_secs(2);
/// What an empty log occupies, with its prepared segments.
const KEPT_LOG_BYTES: u64 = 16 << 20;
/// A snapshot is taken if it frees this part of the disk, divided among the replicas.
const WORTHWHILE_PART: u64 = 64;
const MIN_WORTHWHILE_BYTES: u64 = 1 << 20;

/// Reclaims space. Never returns.
pub(super) async fn follow(disk: &LocalDisk, policies: watch::Receiver<DiskPolicy>) {
    // Snapshots and flushes can wait for the space that later stages free.
    let (stage, stages) = watch::channel(Stage::Nothing);
    tokio::join!(
        decide(disk, &policies, stage),
        free_snapshots(disk, stages),
        give_back(disk, policies.clone())
    );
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

async fn decide(disk: &LocalDisk, policies: &watch::Receiver<DiskPolicy>, published: watch::Sender<Stage>) {
    let mut order = ReclaimOrder::default();
    let mut churn = 0;
    let mut last_log_bytes = 0;
    let (storage, shards) = (&disk.stores.storage, &disk.member.shards);
    loop {
        uptime::pause(INTERVAL).await;
        let (policy, measured) = (policies.borrow().clone(), storage.disk_measurement());
        let [value, upload] = disk.budget.take_refused_bytes();
        let refused = order.refused_bytes(DiskMeasurement::space_for_values(value).max(upload));
        let written = match storage.is_idle() {
            true => churn,
            false => shards.all().iter().map(|(_, running)| running.data.churn().bytes).sum(),
        };
        let (free, kept) = (measured.free().bytes, measured.kept().bytes);
        let written = written.saturating_sub(std::mem::replace(&mut churn, written));
        let mut shortfall = Shortfall::of(&measured, &policy, refused, written);
        let needs_all = policy.report.is_behind || policy.reclaim == Reclaim::DeletedRows;
        let data = storage.reclaim(if needs_all { u64::MAX } else { shortfall.wanted() - kept });
        let log = disk.stores.log.clone();
        let log_bytes = match reported_spare_bytes(free) {
            Some(_) if !storage.is_idle() || shortfall.missing() > 0 => {
                blocking(move || Ok(log.disk_bytes())).await.unwrap_or(0)
            }
            _ => last_log_bytes,
        };
        last_log_bytes = log_bytes;
        let log_garbage = log_bytes.saturating_sub(KEPT_LOG_BYTES);
        shortfall.pending = data.pending_bytes + log_garbage;
        let spare = free.saturating_add(data.dead_bytes + log_garbage).saturating_sub(kept);
        let peers = exchange_spare_bytes(disk, spare);
        let mut short = policy.low_nodes();
        short.remove(&disk.member.node);
        short.extend((shortfall.missing() > 0).then_some(disk.member.node));
        short.extend(peers.into_iter().filter(|(_, spare)| *spare < refused).map(|(node, _)| node));
        let dependent = if short.is_empty() { Vec::new() } else { dependent_replicas(disk, &short) };
        if !dependent.is_empty() && shortfall.missing() == 0 {
            shortfall.requested = Stage::History;
        } else if data.is_postponed || policy.report.is_behind || data.dead_bytes > free.saturating_sub(kept)
        {
            shortfall.requested = Stage::DeadBytes;
        }
        let stage = order.next(&shortfall);
        if stage > Stage::Nothing {
            tracing::debug!(?stage, ?shortfall, ?data, "reclaiming disk space");
            published.send_replace(stage);
        }
        if stage >= Stage::Log && shortfall.missing() > 0 {
            let log = disk.stores.log.clone();
            let _ = tokio::task::spawn_blocking(move || log.shrink()).await;
        }
        if stage >= Stage::Chunks {
            dependent.iter().for_each(|running| running.object.remove_replaced_files());
        }
        // Deletes must not fill the reserve with copies of their values.
        disk.budget.set_trims_history(
            !dependent.is_empty() && (free < kept / 2 || !shards.history_limits().is_empty()),
        );
        if stage == Stage::History {
            limit_history(disk, dependent, &shortfall).await;
        } else if order.has_calmed() && !shards.history_limits().is_empty() {
            shards.limit_history(&disk.member.records(), BTreeMap::new());
        }
    }
}

/// Reports this node's spare bytes, and returns those of the others.
fn exchange_spare_bytes(disk: &LocalDisk, bytes: u64) -> BTreeMap<NodeId, u64> {
    disk.member.liveness.update(|own| own.spare_bytes = reported_spare_bytes(bytes));
    let statuses = disk.member.liveness.statuses();
    let others = statuses.valid().filter(|(node, _)| *node != disk.member.node);
    let peers: BTreeMap<_, _> =
        others.filter_map(|(node, status)| Some((node, status.spare_bytes?))).collect();
    let connected = disk.member.links.peers().into_keys().map(|peer| NodeId(peer.0));
    let reports = connected.map(|node| (node, peers.get(&node).copied()));
    disk.budget.peer_space().set_spare(disk.member.node, bytes, reports);
    peers
}

/// Returns the serving replicas whose partitions cannot accept writes without more space on the `short` nodes.
fn dependent_replicas(disk: &LocalDisk, short: &BTreeSet<NodeId>) -> Vec<Arc<RunningReplica>> {
    let is_dependent = |running: &Arc<RunningReplica>| {
        let status = running.replica.state.status().borrow().clone();
        let voters: Vec<_> = status.voters.iter().map(|(_, node)| *node).collect();
        let is_short = match running.replica.raft {
            Some(_) => status.role == Role::Serving && needs_short_disks(&voters, short),
            // Its history is its own.
            None => short.contains(&disk.member.node),
        };
        is_short && !running.limits.borrow().is_volatile
    };
    disk.member.shards.all().into_iter().map(|(_, running)| running).filter(is_dependent).collect()
}

async fn limit_history(disk: &LocalDisk, replicas: Vec<Arc<RunningReplica>>, shortfall: &Shortfall) {
    let size = |running: Arc<RunningReplica>| {
        let view = running.replica.state.view();
        Some((running.group, view.history_bytes().ok()?, view.history_own_bytes().ok()?))
    };
    let sizes: Vec<_> =
        blocking(move || Ok(replicas.into_iter().filter_map(size).collect())).await.unwrap_or_default();
    let mut limits = disk.member.shards.history_limits();
    for (group, limit) in shortfall.history_cuts(&sizes, &limits) {
        tracing::warn!(%group, limit, "discarding the oldest history to free disk space");
        limits.insert(group, limit);
    }
    disk.member.shards.limit_history(&disk.member.records(), limits);
}

async fn free_snapshots(disk: &LocalDisk, mut stages: watch::Receiver<Stage>) {
    while stages.changed().await.is_ok() {
        let (replicas, measured) = (disk.member.shards.all(), disk.stores.storage.disk_measurement());
        let bytes = (measured.total.bytes / WORTHWHILE_PART).min(measured.kept().bytes / 4);
        let bytes = (bytes / replicas.len().max(1) as u64).max(MIN_WORTHWHILE_BYTES);
        let log_bytes = if *stages.borrow() >= Stage::Log { bytes } else { u64::MAX };
        for (group, running) in replicas {
            if let Some(raft) = &running.replica.raft
                && let Err(error) = raft.free_space(bytes, log_bytes).await
            {
                tracing::debug!(%group, %error, "failed to reclaim the space of snapshots");
            }
        }
    }
}

/// Empties the journals and the logs, however small, while writes are refused.
async fn give_back(disk: &LocalDisk, mut policies: watch::Receiver<DiskPolicy>) {
    while let Ok(reclaim) = policies.wait_for(|it| it.reclaim > Reclaim::Nothing).await.map(|it| it.reclaim) {
        let began = tokio::time::Instant::now();
        for (group, running) in disk.member.shards.all() {
            let data = running.data.clone();
            let mut outcome = blocking(move || data.give_back()).await;
            if let (Some(raft), Reclaim::Everything) = (&running.replica.raft, reclaim) {
                outcome = outcome.and(raft.give_back().await);
            }
            if let Err(error) = outcome {
                tracing::warn!(%group, %error, "failed to reclaim log space");
            }
        }
        if let Some(system) = disk.member.system().filter(|_| reclaim == Reclaim::Everything)
            && let Err(error) = system.raft.give_back().await
        {
            tracing::debug!(%error, "failed to reclaim log space of the system shard");
        }
        uptime::pause(GIVE_BACK_INTERVAL.max(began.elapsed())).await;
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> odgm_storage::Result<T> + Send + 'static,
) -> odgm_shard_server::Result<T> {
    let joined = tokio::task::spawn_blocking(work).await;
    Ok(joined.map_err(|error| odgm_shard_server::Error::Internal(error.to_string()))??)
}
