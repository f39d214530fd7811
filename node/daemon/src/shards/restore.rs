//! The part of the recovery from a restore or a fork that concerns the cluster's records: the replica of the system
//! shard, and new incarnations. `odgm_shard_server::supervision` recovers the replicas.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context;
use odgm_shard_protocol::object::GroupId;
use odgm_shard_server::cluster::{ClusterMap, ReplicaRecord};
use odgm_shard_server::replication::raft::RaftShard;
use odgm_shard_server::runtime::CoreRuntime;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::uptime;
use tokio_util::sync::CancellationToken;

use crate::directory::identity::Membership;
use crate::directory::{abandoned_records, succession};
use crate::member::Failure;
use crate::member::system::{SYSTEM_GROUP, SystemShard};
use crate::member::system_requests::ask_system_shard;
use crate::member::table::RunningReplica;
use crate::peers::messages::NodeRequest;
use crate::shards::host::ShardHost;

/// How long a starting node waits for the first comparison with the other nodes.
const FIRST_COMPARISON: Duration = Duration::from_millis(300);
/// Interval at which a node whose system replica is recovering checks whether it was removed from the
/// cluster.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between the generations of a node without peers. Each costs a sync.
const LONE_INTERVAL: Duration = Duration::from_secs(1);

/// Compares the data directory with what the other nodes have recorded about it, until the node stops.
pub(crate) async fn watch(host: Arc<ShardHost>) {
    let tasks = futures_util::future::join(host.supervisor.watch_volume(), advance_for_clients(&host));
    host.member.stop.run_until_cancelled(tasks).await;
}

/// Advances the generation of a node that writes without peers, because mirrors and backups record it too.
async fn advance_for_clients(host: &ShardHost) {
    let mut covered = host.stores.storage.written_bytes();
    loop {
        uptime::pause(if host.stores.storage.is_idle() { LONE_INTERVAL } else { LONE_INTERVAL / 4 }).await;
        let written = host.stores.storage.written_bytes();
        if std::mem::replace(&mut covered, written) != written && host.member.links.peers().is_empty() {
            host.volume.advance();
            tokio::time::sleep(LONE_INTERVAL * 3 / 4).await;
        }
    }
}

/// Queries the connected nodes before the first replica starts, and deletes forked replicas.
pub(crate) async fn before_system_shard(host: &ShardHost) -> anyhow::Result<()> {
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
    // Clients tell the clones of a directory apart by this generation. A node with a full disk must still start.
    host.volume.advance();
    if let Err(error) = save(host).await {
        tracing::warn!(error = format!("{error:#}"), "failed to save the generation of the data directory");
    }
    for group in host.volume.recovery().discard {
        host.supervisor.discard(group).await?;
    }
    Ok(())
}

/// Starts the replica of the system shard. If it is damaged and the node has peers, waits until it is rebuilt.
pub(crate) async fn start_system_shard(
    host: &ShardHost,
    membership: &Membership,
) -> anyhow::Result<Arc<SystemShard>> {
    let began_alone = membership.initial_members.len() == 1 || succession::is_recovered(membership.cluster);
    let is_alone = host.member.config.cluster.peers.is_empty() && began_alone;
    if is_alone {
        let stores = host.stores.clone();
        tokio::task::spawn_blocking(move || stores.check_log_exists()).await??;
    }
    loop {
        if let Some(_claim) = host.supervisor.claim(SYSTEM_GROUP) {
            let is_restored = host.volume.is_restored(SYSTEM_GROUP);
            let started =
                SystemShard::start(host.stores.clone(), &host.factory, membership, is_restored).await;
            host.supervisor
                .note_start(SYSTEM_GROUP, started.as_ref().err().and_then(anyhow::Error::downcast_ref));
            match started {
                Ok(system) => return Ok(host.member.system.get_or_init(|| system).clone()),
                Err(error) if is_alone || !host.supervisor.condition(SYSTEM_GROUP).needs_source() => {
                    return Err(error);
                }
                Err(error) => tracing::error!(
                    error = format!("{error:#}"),
                    "the copy of the cluster records is damaged"
                ),
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
        while host.supervisor.condition(SYSTEM_GROUP).needs_source() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Reports a Raft replica for deletion when its group turns out to have abandoned its history.
pub(crate) async fn watch_for_fork(
    host: Arc<ShardHost>,
    raft: Arc<RaftShard<CoreRuntime>>,
    stop: CancellationToken,
) {
    stop.run_until_cancelled(host.supervisor.watch_for_fork(&raft)).await;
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
        host.supervisor.withdraw_restored().await;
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
            if let Err(error) = host.supervisor.discard(group).await {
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
            () = host.supervisor.rejoin(&system.raft, founders) => system.refresh(),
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

async fn save(host: &ShardHost) -> anyhow::Result<()> {
    let volume = host.volume.clone();
    tokio::task::spawn_blocking(move || volume.save()).await?.context("saving the recovery state")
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
            stop.run_until_cancelled(host.supervisor.rejoin(&raft, placement)).await;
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
