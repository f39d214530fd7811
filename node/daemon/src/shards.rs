//! Runs exactly the replicas that the cluster records assign to this node.

mod captures;
pub(crate) mod full_followers;
pub(crate) mod handover;
mod incomplete;
pub(crate) mod leader_balance;
pub(crate) mod leadership;
pub(crate) mod reconfigure;
pub(crate) mod restore;
mod start;
mod stop;
pub(crate) mod table;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use odgm_shard_protocol::object::GroupId;
use odgm_shard_server::cluster::formats::common_formats;
use odgm_shard_server::cluster::map::PlacedShard;
use odgm_shard_server::cluster::records::incarnation_bytes;
use odgm_shard_server::cluster::{ClusterMap, ReplicaRecord, Replication};
use odgm_shard_server::shard::Limits;
use tokio::task::{JoinError, JoinSet};

use self::start::{WantedReplica, start};
use crate::context::NodeContext;
use crate::shards::table::RunningReplica;

/// Retry delay after a replica could not be started or stopped.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of replicas that start concurrently. Each waits for the disk several times.
const MAX_STARTING: usize = 8;

/// Reconciles the replicas with the records until the node stops.
pub(crate) async fn follow(context: Arc<NodeContext>) {
    let Some(system) = context.system() else { return };
    let mut map = system.map();
    let mut disk_is_known = false;
    while restore::before_reconcile(&context, &system).await {
        let present = map.borrow_and_update().clone();
        let complete = if system.raft.is_quarantined() {
            // These records may be wrong, so they must not cause a replica to be stopped or deleted.
            let wanted = wanted(&context, &present);
            configure(&context, &wanted);
            captures::subscribe(&context, &present, &wanted).await;
            start_missing(&context, wanted).await;
            false
        } else {
            if !disk_is_known {
                disk_is_known = stop::find_unwanted(&context, &present).await;
            }
            reconcile(&context, &present).await && disk_is_known
        };
        if complete {
            context.shards.reconciled.store(present.revision, Ordering::Relaxed);
        }
        let complete = restore::after_reconcile(&context, &system, &present).await && complete;
        let pause = if complete { Duration::from_secs(3600) } else { RETRY_INTERVAL };
        tokio::select! {
            () = context.stop.cancelled() => return,
            changed = map.changed() => if changed.is_err() { return },
            () = context.volume.changed() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Starts and stops replicas. Returns `true` if exactly the assigned replicas are running.
async fn reconcile(context: &Arc<NodeContext>, map: &ClusterMap) -> bool {
    let wanted = wanted(context, map);
    configure(context, &wanted);
    let mut complete = stop_unwanted(context, map, &wanted).await;
    complete &= captures::subscribe(context, map, &wanted).await;
    // A node that was removed from the cluster deletes nothing, because its data may still be useful.
    if map.nodes.contains_key(&context.node) {
        complete &= stop::delete_unwanted(context).await;
    }
    context.shards.forget_failures(|group| !wanted.contains_key(group));
    complete & start_missing(context, wanted).await
}

/// Returns the replicas that the records assign to this node, and those that their groups have not released
/// yet.
fn wanted(context: &NodeContext, map: &ClusterMap) -> BTreeMap<GroupId, WantedReplica> {
    let (mut wanted, formats) = (BTreeMap::new(), common_formats(map));
    let inherited: BTreeMap<_, Arc<[_]>> = (map.collections.iter())
        .map(|(name, collection)| {
            (name, collection.record.repartition.iter().flat_map(|it| it.inherited.iter().flatten()))
        })
        .map(|(name, earlier)| (name, earlier.map(|incarnation| incarnation_bytes(incarnation)).collect()))
        .collect();
    for PlacedShard { name, collection, partition, partitions, incarnation, mode, shard } in map.placed() {
        let collection = &collection.record;
        let here = shard.replicas.iter().find(|replica| replica.node == context.node).copied();
        let not_released = context.shards.not_released().get(&shard.group).copied();
        let not_released = not_released.map(|replica| ReplicaRecord { replica, node: context.node });
        if let Some(record) = not_released.or(here) {
            let wanting = WantedReplica {
                collection: name.clone(),
                partition,
                partitions,
                replication: collection.spec.replication,
                incarnation: incarnation.to_owned(),
                incarnation_bytes: incarnation_bytes(incarnation),
                settings: context.shards.settings(&collection.spec),
                limits: Limits {
                    is_restoring: collection.is_restoring(),
                    mode,
                    inherited: inherited[name].clone(),
                    ..context.limits_of(&collection.spec.limits)
                },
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
    context: &Arc<NodeContext>,
    map: &ClusterMap,
    wanted: &BTreeMap<GroupId, WantedReplica>,
) -> bool {
    let mut complete = true;
    for (group, running) in context.shards.all() {
        match wanted.get(&group) {
            // Under a new incarnation, a shard restarts the numbering of its changes.
            Some(wanting)
                if wanting.record == running.record && wanting.incarnation != running.incarnation =>
            {
                tracing::info!(%group, "the collection has a new incarnation; restarting its shard");
                running.close().await;
                context.shards.remove(group);
            }
            Some(wanting) if wanting.record == running.record => {
                if let Some(mst) = &running.replica.mst {
                    mst.place(wanting.shard.replicas.clone());
                    mst.remember(wanting.tombstones);
                }
            }
            Some(_) => {
                stop::keep_replica(context, &running).await;
                complete = false;
            }
            None => complete &= stop::stop_when_released(context, map, group, running).await,
        }
    }
    complete
}

/// Updates the settings of the running replicas. Does not wait, unlike stopping and starting replicas.
fn configure(context: &NodeContext, wanted: &BTreeMap<GroupId, WantedReplica>) {
    for (running, wanting) in
        wanted.iter().filter_map(|(group, wanting)| Some((context.shards.get(*group)?, wanting)))
    {
        running.apply_settings(wanting.settings.clone());
        running.limits.send_replace(wanting.limits.clone());
        running.object.allow_formats(wanting.formats);
    }
}

/// Starts the assigned replicas that are not running. Returns `false` if another pass is needed.
async fn start_missing(context: &Arc<NodeContext>, wanted: BTreeMap<GroupId, WantedReplica>) -> bool {
    let mut complete = true;
    let mut starting = JoinSet::new();
    for (group, wanting) in wanted {
        if context.shards.get(group).is_some() {
            continue;
        }
        // A group has one log per node, which is deleted with the previous replica, so that deletion must
        // finish first.
        if context.shards.to_delete().iter().any(|(left, _)| *left == group) {
            continue;
        }
        // A replica that has been released in the meantime does not need to start.
        let was_not_released =
            context.shards.not_released().contains_key(&group) && wanting.replication == Replication::Raft;
        if was_not_released && stop::is_removed_from_group(context, group, wanting.record.replica).await {
            context.shards.not_released().remove(&group);
            context.shards.to_delete().insert((group, wanting.record.replica));
            context.shards.forget_failures(|failed| *failed == group);
            complete = false;
            continue;
        }
        if starting.len() >= MAX_STARTING {
            complete &= started(context, starting.join_next().await);
        }
        let context = context.clone();
        starting.spawn(async move { (group, start(&context, group, wanting).await) });
    }
    while !starting.is_empty() {
        complete &= started(context, starting.join_next().await);
    }
    complete
}

type Started = (GroupId, anyhow::Result<Arc<RunningReplica>>);

/// Records that a replica has started or failed. Returns `false` if another pass is needed.
fn started(context: &NodeContext, ended: Option<Result<Started, JoinError>>) -> bool {
    let (group, outcome) = match ended {
        Some(Ok(started)) => started,
        Some(Err(error)) => {
            tracing::error!(%error, "shard startup task failed");
            return false;
        }
        None => return true,
    };
    match outcome {
        Ok(running) => {
            context.shards.insert(running);
            context.shards.not_released().remove(&group).is_none()
        }
        Err(error) => {
            let reason = format!("{error:#}");
            tracing::error!(%group, reason, "failed to start a shard");
            context.shards.note_failure(group, reason);
            false
        }
    }
}
