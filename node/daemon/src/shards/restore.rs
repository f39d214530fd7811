//! Recovery of a node whose data directory went back in time, and of replicas whose group has abandoned their history.
//!
//! `odgm_shard_server::replication::volume` detects both cases. This module handles them in the task that starts and
//! stops replicas:
//!
//! | replica | after a restore |
//! |---|---|
//! | `raft`, and the system shard | does not count until it has caught up with a confirmed leader |
//! | `mst`, `eventual` | sends its entries to another replica, is deleted, and is copied from that replica |
//! | `none`, or the only replica | continues with its existing data |
//!
//! If revisions were rolled back, the collection gets a new incarnation.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context;
use odgm_shard_protocol::object::{GroupId, ReplicaId};
use odgm_shard_server::cluster::{ClusterMap, ReplicaRecord, Replication};
use odgm_shard_server::replication::mst::MstShard;
use odgm_shard_server::replication::raft::RaftShard;
use odgm_shard_server::replication::volume::{Salvage, VolumeHost};
use odgm_shard_server::runtime::CoreRuntime;
use odgm_storage::data::ApplicationDataStorage;
use odgm_storage::unpoisoned::Unpoisoned;
use tokio_util::sync::CancellationToken;

use super::incomplete;
use crate::member::Failure;
use crate::membership::abandoned_records;
use crate::membership::system::{SYSTEM_GROUP, SystemShard};
use crate::peers::messages::NodeRequest;
use crate::peers::system_requests::ask_system_shard;
use crate::shards::host::ShardHost;
use crate::shards::table::RunningReplica;

/// How long a starting node waits for the first comparison with the other nodes.
const FIRST_COMPARISON: Duration = Duration::from_millis(300);
/// How long after startup a restored `mst` or `eventual` replica waits for all other replicas. After that,
/// one replica is enough.
const WAIT_FOR_ALL: Duration = Duration::from_secs(15);
/// Interval at which a node whose system replica is recovering checks whether it was removed from the
/// cluster.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl VolumeHost<CoreRuntime> for ShardHost {
    fn writes(&self) -> u64 {
        let metrics = self.stores.storage.metrics();
        metrics.log.bytes_written.wrapping_add(metrics.data.bytes_written)
    }

    fn raft(&self, group: GroupId) -> Option<Arc<RaftShard<CoreRuntime>>> {
        self.member.raft(group)
    }

    fn mst(&self, group: GroupId) -> Option<Arc<MstShard<CoreRuntime>>> {
        self.member.shards.get(group)?.replica.mst.clone()
    }
}

/// Compares the data directory with what the other nodes have recorded about it, until the node stops.
pub(crate) async fn watch(host: Arc<ShardHost>) {
    host.member.stop.run_until_cancelled(host.volume.run(&*host)).await;
}

/// Queries the connected nodes before the first replica starts, and deletes forked replicas. Returns whether
/// the system replica starts as restored.
pub(crate) async fn before_system_shard(host: &ShardHost) -> anyhow::Result<bool> {
    if !host.member.config.cluster.peers.is_empty() {
        let asking = async {
            // The links have just been opened and need a moment to discover the other nodes.
            let _ = host.member.links.watch().wait_for(|peers| !peers.is_empty()).await.map(drop);
            host.volume.compare_with_all().await;
        };
        // A later reply is still handled, but by then replicas without a log may have served from the copy.
        let _ = tokio::time::timeout(FIRST_COMPARISON, asking).await;
    }
    host.volume.quarantine(std::future::ready(())).await;
    for group in host.volume.recovery().discard {
        discard(host, group).await?;
    }
    Ok(host.volume.is_restored(SYSTEM_GROUP))
}

/// Reports a Raft replica for deletion when its group turns out to have abandoned its history.
pub(crate) async fn watch_for_fork(
    host: Arc<ShardHost>,
    raft: Arc<RaftShard<CoreRuntime>>,
    stop: CancellationToken,
) {
    if stop.run_until_cancelled(host.volume.forked(&raft)).await.is_none() {
        return;
    }
    tracing::error!(
        group = %raft.group(), applied = raft.applied().map(|at| at.index),
        "acknowledged writes were lost: the group continued without entries that this replica had \
         committed, because another data directory was restored or lost writes; this replica will be \
         deleted and rebuilt from the leader"
    );
    host.volume.set_forked(raft.group());
}

/// Prepares the restart in which the forked system replica is rebuilt.
async fn abandon_records(host: &ShardHost) -> anyhow::Result<()> {
    let (stores, records) = (host.stores.clone(), host.member.records());
    tokio::task::spawn_blocking(move || abandoned_records::save(&stores.disk, &stores.dir, &records))
        .await??;
    save(host).await
}

/// Reports the replicas of collections that existed only in the abandoned records. Returns whether there were such records.
async fn abandon_foreign_groups(host: &ShardHost) -> anyhow::Result<bool> {
    if host.volume.recovery().incident.is_none() || host.member.was_removed.load(Ordering::Relaxed) {
        return Ok(false);
    }
    let (stores, volume, records) = (host.stores.clone(), host.volume.clone(), host.member.records());
    tokio::task::spawn_blocking(move || {
        let Some(groups) = abandoned_records::foreign_groups(&stores.dir, &records)? else {
            return Ok(false);
        };
        groups.into_iter().for_each(|group| volume.set_forked(group));
        volume.save()?;
        abandoned_records::remove(&stores.disk, &stores.dir).map(|()| true)
    })
    .await?
}

/// Handles detected restores and forks before replicas are started or stopped. Waits while the system replica
/// recovers, since its records are stale. Returns `false` when the node stops.
pub(super) async fn before_reconcile(host: &Arc<ShardHost>, system: &SystemShard) -> bool {
    let volume = &host.volume;
    loop {
        volume.quarantine(quarantine(host, system)).await;
        let forked = volume.recovery().discard;
        if forked.contains(&SYSTEM_GROUP) {
            let reason = "the cluster has abandoned this node's copy of its records: the node must restart to rebuild it";
            host.member.fail(match abandon_records(host).await {
                Ok(()) => Failure::Start(reason.to_owned()),
                Err(error) => Failure::Storage(format!("{error:#}")),
            });
            return false;
        }
        for group in forked {
            if let Err(error) = discard(host, group).await {
                tracing::warn!(%group, error = format!("{error:#}"), "failed to delete a forked replica, retrying");
            }
        }
        if !volume.is_restored(SYSTEM_GROUP) {
            match abandon_foreign_groups(host).await {
                Ok(true) => continue,
                Ok(false) => return true,
                Err(error) => {
                    host.member.fail(Failure::Storage(format!("{error:#}")));
                    return false;
                }
            }
        }
        let members = host.enrolment.membership().borrow().clone().map(|known| known.initial_members);
        let members = members.iter().flatten();
        let founders =
            members.map(|node| ReplicaRecord { replica: node.system_replica, node: node.id }).collect();
        tokio::select! {
            () = host.member.stop.cancelled() => return false,
            () = incomplete::rejoin(host, &system.raft, founders) => system.refresh(),
            () = removed(host) => volume.set_rejoined(SYSTEM_GROUP),
            () = volume.changed() => {}
        }
    }
}

async fn removed(host: &ShardHost) {
    while !host.member.was_removed.load(Ordering::Relaxed) {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Withdraws the running replicas from their groups. Those that are closed restart as restored.
async fn quarantine(host: &ShardHost, system: &SystemShard) {
    system.raft.set_restored();
    for (group, running) in host.member.shards.all() {
        match &running.replica.raft {
            // Too late to withdraw: the group may have relied on this replica, and may now need it for a
            // majority.
            Some(raft) if raft.has_caught_up() => {
                incomplete::report_loss(host, group);
                host.volume.set_rejoined(group);
            }
            _ => close(host, &running).await,
        }
    }
}

async fn close(host: &ShardHost, running: &RunningReplica) {
    running.close().await;
    host.member.shards.remove(running.group);
}

async fn save(host: &ShardHost) -> anyhow::Result<()> {
    let volume = host.volume.clone();
    tokio::task::spawn_blocking(move || volume.save()).await?.context("saving the recovery state")
}

/// Deletes the forked replica of a group.
async fn discard(host: &ShardHost, group: GroupId) -> anyhow::Result<()> {
    if let Some(running) = host.member.shards.get(group) {
        close(host, &running).await;
    }
    delete(host, group).await?;
    host.volume.set_discarded(group);
    Ok(())
}

async fn delete(host: &ShardHost, group: GroupId) -> anyhow::Result<()> {
    // After a crash, the empty replica must not be mistaken for a complete one.
    save(host).await?;
    let stores = host.stores.clone();
    tokio::task::spawn_blocking(move || {
        for (_, replica) in stores.replicas()?.into_iter().filter(|(of, _)| *of == group) {
            anyhow::ensure!(
                stores.remove_replica(group, replica)?,
                "the files of the replica are still open"
            );
        }
        Ok(())
    })
    .await?
}

/// Recovers a restored replica that has no log, before it starts. Returns whether a Raft replica starts as restored.
///
/// # Errors
/// Fails if the replica cannot start yet.
pub(super) async fn before_start(
    host: &ShardHost,
    (group, replica): (GroupId, ReplicaId),
    replication: Replication,
    placement: &[ReplicaRecord],
) -> anyhow::Result<bool> {
    anyhow::ensure!(
        !host.volume.recovery().discard.contains(&group),
        "the forked replica is not deleted yet"
    );
    if !host.volume.is_restored(group) {
        return Ok(false);
    }
    match replication {
        Replication::Raft => return Ok(true),
        Replication::None => incomplete::report_loss(host, group),
        Replication::Mst | Replication::Eventual => {
            let rebuilt = rebuild(host, (group, replica), placement).await;
            rebuilt.context("the data directory was restored, and the replica is not rebuilt yet")?;
        }
    }
    host.volume.set_rejoined(group);
    Ok(false)
}

/// Replaces a restored `mst` or `eventual` replica with a copy of another replica.
async fn rebuild(
    host: &ShardHost,
    (group, replica): (GroupId, ReplicaId),
    placement: &[ReplicaRecord],
) -> anyhow::Result<()> {
    let (volume, router) = (&host.volume, &host.factory.mst_router);
    let others: Vec<_> = placement.iter().filter(|other| other.node != host.member.node).copied().collect();
    let quorum = if host.member.now() < WAIT_FOR_ALL { others.len() } else { 1 };
    let data = open_data(host, group, replica).await?;
    match volume.salvage::<CoreRuntime>(router, (group, replica), data, &others, quorum).await? {
        Salvage::Keep => incomplete::report_loss(host, group),
        Salvage::Discard { heir } => {
            volume.set_renumbered(group);
            delete(host, group).await?;
            // A replica that leaves the placement gets no copy.
            if others.len() < placement.len() {
                let empty = open_data(host, group, replica).await?;
                volume.refill::<CoreRuntime>(router, (group, replica), empty, heir).await?;
            }
            tracing::info!(%group, "rebuilt a restored replica from another replica");
        }
    }
    Ok(())
}

async fn open_data(
    host: &ShardHost,
    group: GroupId,
    replica: ReplicaId,
) -> anyhow::Result<Arc<dyn ApplicationDataStorage>> {
    let stores = host.stores.clone();
    let parts = tokio::task::spawn_blocking(move || stores.replica(group, replica, Arc::new(|_| ())));
    Ok(parts.await??.data.storage())
}

/// Starts the restore-related tasks of a Raft replica.
pub(super) fn supervise(
    host: &Arc<ShardHost>,
    running: &RunningReplica,
    restored_among: Option<Vec<ReplicaRecord>>,
) {
    let Some(raft) = running.replica.raft.clone() else { return };
    let (host, stop) = (host.clone(), running.stop.clone());
    let mut tasks = running.tasks.lock().unpoisoned();
    tasks.push(tokio::spawn(watch_for_fork(host.clone(), raft.clone(), stop.clone())));
    if let Some(placement) = restored_among {
        tasks.push(tokio::spawn(async move {
            stop.run_until_cancelled(incomplete::rejoin(&host, &raft, placement)).await;
        }));
    }
}

/// Renews incarnations, and finishes the recovery once all replicas have rejoined. Returns `false` while work
/// remains.
pub(super) async fn after_reconcile(host: &Arc<ShardHost>, system: &SystemShard, map: &ClusterMap) -> bool {
    let (volume, recovery) = (&host.volume, host.volume.recovery());
    if recovery.is_complete() {
        return true;
    }
    if !system.raft.has_caught_up() || map.counters.is_none() {
        return host.member.was_removed.load(Ordering::Relaxed);
    }
    let here = map
        .placed()
        .map(|placed| placed.shard)
        .filter(|shard| shard.replicas.iter().any(|one| one.node == host.member.node));
    let placed: BTreeSet<GroupId> = here.map(|shard| shard.group).chain([SYSTEM_GROUP]).collect();
    for group in recovery.rebuilding.difference(&placed).filter(|group| !recovery.discard.contains(group)) {
        volume.set_rejoined(*group);
    }
    let mut pending = recovery.renew;
    for (name, collection) in &map.collections {
        let groups = || collection.record.shards.iter().map(|shard| shard.group);
        let renumbered: Vec<GroupId> = groups().filter(|group| pending.remove(group)).collect();
        let Some(&group) = renumbered.first() else { continue };
        // A new incarnation restarts all partitions of the collection, and would interrupt their recovery.
        if groups().any(|group| placed.contains(&group) && volume.is_restored(group)) {
            continue;
        }
        let incarnation = collection.record.incarnation.clone();
        match ask_system_shard(&host.member, NodeRequest::RenewIncarnation { group, incarnation }).await {
            Ok(()) => {
                tracing::warn!(collection = %name, "revisions were rolled back: the collection has a new incarnation");
                renumbered.into_iter().for_each(|group| volume.set_renewed(group));
            }
            Err(reason) => {
                tracing::debug!(collection = %name, %reason, "failed to renew the incarnation, retrying")
            }
        }
    }
    // The system shard and deleted collections have no incarnation.
    pending.into_iter().for_each(|group| volume.set_renewed(group));
    volume.finish_restore(placed.into_iter());
    let is_complete = volume.recovery().is_complete();
    if is_complete {
        tracing::info!("recovery is complete: all replicas of this node have rejoined their groups");
    }
    is_complete
}
