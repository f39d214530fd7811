//! Runs exactly the replicas that the cluster records assign to this node.

pub(crate) mod admin;
mod captures;
pub(crate) mod check;
pub(crate) mod full_followers;

pub(crate) mod host;
mod incomplete;
mod journals;
pub(crate) mod leader_balance;
pub(crate) mod local;
pub(crate) mod reconfigure;
mod renumbered;
pub(crate) mod restore;
mod start;
pub(crate) mod status;
mod stop;
mod topics;
pub(crate) mod unordered;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use odgm_shard_protocol::object::GroupId;
use odgm_shard_server::cluster::capture::CapturedNames;
use odgm_shard_server::cluster::formats::common_formats;
use odgm_shard_server::cluster::map::PlacedShard;
use odgm_shard_server::cluster::program::RETAINED_SERIES;
use odgm_shard_server::cluster::records::incarnation_bytes;
use odgm_shard_server::cluster::{ClusterMap, ReplicaRecord, Replication, former};
use odgm_shard_server::replication::ShardState;
use odgm_shard_server::shard::Retention;
use tokio::task::{JoinError, JoinSet};

use self::start::{WantedReplica, start};
use crate::member::table::RunningReplica;
use crate::membership::upgrade;
use crate::shards::host::ShardHost;

/// Retry delay after a replica could not be started or stopped.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of replicas that start concurrently. Each waits for the disk several times.
const MAX_STARTING: usize = 8;

/// Reconciles the replicas with the records until the node stops.
pub(crate) async fn follow(host: Arc<ShardHost>) {
    let Some(system) = host.member.system() else { return };
    host.factory.mst_router.follow_records(system.raft.status());
    let mut map = system.map();
    let mut disk_is_known = false;
    while restore::before_reconcile(&host, &system).await {
        let present = map.borrow_and_update().clone();
        let is_marked = upgrade::mark_directory(&host.member, &host.enrolment).await;
        if is_marked {
            journals::follow(&host, &present).await;
        }
        let complete = if host.supervisor.condition(GroupId::SYSTEM).needs_source() {
            // These records may be wrong, so they must not cause a replica to be stopped or deleted.
            let wanted = wanted(&host, &present);
            configure(&host, &present, &wanted);
            captures::subscribe(&host, &present, &wanted).await;
            start_missing(&host, wanted).await;
            false
        } else {
            if !disk_is_known {
                disk_is_known = stop::find_unwanted(&host, &present).await;
            }
            reconcile(&host, &present).await && disk_is_known
        };
        if complete {
            host.member.shards.reconciled.store(present.revision, Ordering::Relaxed);
        }
        let mut complete = restore::after_reconcile(&host, &system, &present).await && complete;
        complete &= unordered::pass_on(&host, &present).await;
        if disk_is_known {
            complete &= stop::confirm_release(&host, &present).await;
        }
        let pause = if complete && is_marked { Duration::from_secs(3600) } else { RETRY_INTERVAL };
        tokio::select! {
            () = host.member.stop.cancelled() => return,
            changed = map.changed() => if changed.is_err() { return },
            () = host.volume.changed() => {}
            () = host.member.shards.resumed.notified() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Starts and stops replicas. Returns `true` if exactly the assigned replicas are running.
async fn reconcile(host: &Arc<ShardHost>, map: &ClusterMap) -> bool {
    let wanted = wanted(host, map);
    configure(host, map, &wanted);
    let mut complete = stop_unwanted(host, map, &wanted).await;
    complete &= captures::subscribe(host, map, &wanted).await;
    // A node that was removed from the cluster deletes nothing, because its data may still be useful.
    if map.nodes.contains_key(&host.member.node) {
        complete &= stop::delete_unwanted(host).await;
    }
    host.member.shards.forget_failures(|group| !wanted.contains_key(group));
    complete & start_missing(host, wanted).await
}

/// Returns the replicas that the records assign to this node, and those that their groups have not released
/// yet.
fn wanted(host: &ShardHost, map: &ClusterMap) -> BTreeMap<GroupId, WantedReplica> {
    let (mut wanted, formats) = (BTreeMap::new(), common_formats(map));
    let inherited: BTreeMap<_, Arc<[_]>> = (map.collections.iter())
        .map(|(name, collection)| {
            (name, collection.record.repartition.iter().flat_map(|it| it.inherited.iter().flatten()))
        })
        .map(|(name, earlier)| (name, earlier.map(|incarnation| incarnation_bytes(incarnation)).collect()))
        .collect();
    for PlacedShard { name, collection, partition, partitions, incarnation, mode, shard } in map.placed() {
        let collection = &collection.record;
        let here = shard.replicas.iter().find(|replica| replica.node == host.member.node).copied();
        let not_released = host.member.shards.not_released().get(&shard.group).copied();
        let not_released = not_released.map(|replica| ReplicaRecord { replica, node: host.member.node });
        if let Some(record) = not_released.or(here) {
            let mut limits = host.limits_of(collection);
            limits.is_restoring = collection.is_restoring();
            limits.is_rewound = collection.rewound
                || collection.restore.is_some()
                || collection.is_volatile()
                || collection.standby.is_some_and(|standby| standby.promotions > 0);
            limits.is_volatile = collection.is_volatile();
            limits.role = collection.role();
            limits.mode = mode;
            limits.lineage = collection.lineage(incarnation);
            // A partition that a repartition fills inherits what it receives.
            limits.era = collection.era().filter(|_| mode == odgm_shard_protocol::model::Mode::Open);
            limits.series = Retention::of(collection).filter(|_| formats >= RETAINED_SERIES).map(Arc::new);
            limits.typed =
                Some(CapturedNames::new(&collection.capture)).filter(CapturedNames::has_types).map(Arc::new);
            limits.inherited = inherited[name].clone();
            let wanting = WantedReplica {
                collection: name.clone(),
                partition,
                partitions,
                replication: collection.spec.replication,
                storage: collection.storage,
                is_series: collection.is_series(),
                partition_by: collection.partition_by,
                incarnation: incarnation.to_owned(),
                incarnation_bytes: incarnation_bytes(incarnation),
                settings: host.member.shards.settings(shard.group, collection),
                limits,
                tombstones: collection.spec.tombstones().unwrap_or_default().retain.duration(),
                formats,
                record,
                shard: shard.clone(),
            };
            wanted.insert(shard.group, wanting);
        }
    }
    wanted
}

/// Stops replicas that are unassigned or no longer match the records. Returns `false` if another pass is
/// needed.
async fn stop_unwanted(
    host: &Arc<ShardHost>,
    map: &ClusterMap,
    wanted: &BTreeMap<GroupId, WantedReplica>,
) -> bool {
    let mut complete = true;
    for (group, running) in host.member.shards.all() {
        match wanted.get(&group) {
            // Under a new incarnation, a shard restarts the numbering of its changes.
            Some(wanting)
                if wanting.record == running.record && wanting.incarnation != running.incarnation =>
            {
                tracing::info!(%group, "the collection has a new incarnation; restarting its shard");
                running.close().await;
                host.member.shards.remove(group);
            }
            Some(wanting) if wanting.record == running.record => {
                if let Some(mst) = &running.replica.mst {
                    mst.place(wanting.shard.replicas.clone());
                    mst.remember(wanting.tombstones);
                }
            }
            Some(_) => {
                stop::keep_replica(host, &running).await;
                complete = false;
            }
            None => complete &= stop::stop_when_released(host, map, group, running).await,
        }
    }
    complete
}

/// Updates the settings of the running replicas. Does not wait, unlike stopping and starting replicas.
fn configure(host: &ShardHost, map: &ClusterMap, wanted: &BTreeMap<GroupId, WantedReplica>) {
    let left = map.placed().filter(|placed| !placed.collection.record.former_nodes.is_empty());
    let left = left.map(|placed| (placed.shard.group, former::awaited(map, &placed.collection.record)));
    host.factory.mst_router.set_former(left.collect());
    for (running, wanting) in
        wanted.iter().filter_map(|(group, wanting)| Some((host.member.shards.get(*group)?, wanting)))
    {
        running.apply_settings(wanting.settings.clone());
        running.limits.send_replace(wanting.limits.clone());
        running.object.allow_formats(wanting.formats);
    }
    host.member.shards.formats.store(common_formats(map), Ordering::Release);
}

/// Starts the assigned replicas that are not running. Returns `false` if another pass is needed.
async fn start_missing(host: &Arc<ShardHost>, wanted: BTreeMap<GroupId, WantedReplica>) -> bool {
    let mut complete = true;
    let (mut starting, mut claims) = (JoinSet::new(), Vec::new());
    for (group, wanting) in wanted {
        // A node that stops has emptied its table.
        if host.member.stop.is_cancelled() {
            complete = false;
            break;
        }
        if host.member.shards.get(group).is_some() {
            continue;
        }
        // A group has one log per node, which is deleted with the previous replica, so that deletion must
        // finish first.
        if host.member.shards.to_delete().iter().any(|(left, _)| *left == group) {
            continue;
        }
        // A replica that has been released in the meantime does not need to start.
        let was_not_released = host.member.shards.not_released().contains_key(&group)
            && wanting.replication == Replication::Raft;
        if was_not_released && stop::is_removed_from_group(host, group, wanting.record.replica).await {
            host.member.shards.not_released().remove(&group);
            host.member.shards.to_delete().insert((group, wanting.record.replica));
            host.member.shards.forget_failures(|failed| *failed == group);
            complete = false;
            continue;
        }
        let Some(claim) = host.supervisor.claim(group) else {
            complete = false;
            continue;
        };
        claims.push(claim);
        if starting.len() >= MAX_STARTING {
            complete &= started(host, starting.join_next().await);
        }
        let host = host.clone();
        starting.spawn(async move { (group, start(&host, group, wanting).await) });
    }
    while !starting.is_empty() {
        complete &= started(host, starting.join_next().await);
    }
    complete
}

type Started = (GroupId, anyhow::Result<Arc<RunningReplica>>);

/// Records that a replica has started or failed. Returns `false` if another pass is needed.
fn started(host: &ShardHost, ended: Option<Result<Started, JoinError>>) -> bool {
    let (group, outcome) = match ended {
        Some(Ok(started)) => started,
        Some(Err(error)) => {
            tracing::error!(%error, "shard startup task failed");
            return false;
        }
        None => return true,
    };
    host.supervisor.note_start(group, outcome.as_ref().err().and_then(anyhow::Error::downcast_ref));
    match outcome {
        Ok(running) => {
            host.member.shards.insert(running);
            host.member.shards.not_released().remove(&group).is_none()
        }
        Err(error) => {
            let reason = format!("{error:#}");
            tracing::error!(%group, reason, "failed to start a shard");
            host.member.shards.note_failure(group, reason);
            false
        }
    }
}
