//! Free space on the disks of the nodes. Checks this node's disk several times a second and reports it to the others.
//! While a disk is nearly full, commands that add data are refused, and [`reclaim`](super::reclaim) is asked for space.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use metrics::gauge;
use odgm_shard::object::NodeId;
use odgm_shard::replication::{Allowance, Role};
use odgm_storage::composite::{DiskSpace, DiskSpaceState};
use odgm_transport::link::Class;
use tokio::time::{Instant, MissedTickBehavior};

use crate::context::NodeContext;
use crate::messages::{self, Behind, NodeRequest};
use crate::shards::leadership;

/// With less free space not even a delete can be applied.
const LEAST_FOR_DELETES: u64 = 2 << 20;
/// How often the disk is checked. What clients can write in between is bounded by the budget of requests.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How often the report to the other nodes is repeated.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// How often a node whose disk is nearly full tries to transfer its leadership.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(5);
/// The history stays short until there was enough space for this long.
const TRIM_FOR_AT_LEAST: Duration = Duration::from_secs(60);

/// Watches until the node stops.
pub(crate) async fn watch(context: Arc<NodeContext>) {
    let mut polls = tokio::time::interval(CHECK_INTERVAL);
    polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut reported, mut transferred) = ((DiskSpaceState::Ample, Instant::now()), Instant::now());
    let (mut trimmed, mut refused): (Option<Instant>, bool) = (None, false);
    let mut was_behind = false;
    while context.stop.run_until_cancelled(polls.tick()).await.is_some() {
        let (stores, taken) = (context.stores.clone(), context.budget.taken_bytes());
        let looked = tokio::task::spawn_blocking(move || stores.storage.look_at_room(taken)).await;
        let room = match looked {
            Ok(Ok(room)) => room,
            // The health of the log reports the failure.
            Ok(Err(_)) | Err(_) => continue,
        };
        apply(&context, &room);
        let behind = behind(&context);
        let is_behind = behind.is_some();
        if (room.state, is_behind) != (reported.0, was_behind) || reported.1.elapsed() >= REPORT_INTERVAL {
            report(&context, reported.0, &room, behind);
            (reported, was_behind) = ((room.state, Instant::now()), is_behind);
        }
        // Only when needed: there may be thousands of shards.
        if refused || context.low_disks.is_any_low(context.now()) {
            refused = refuse_adds(&context);
        }
        // A large value may have been refused while there is still space for small ones.
        let is_low = room.state != DiskSpaceState::Ample || is_behind || context.budget.lacked_room();
        if is_low {
            context.low_disks.reclaim_wanted.store(true, Ordering::Relaxed);
        }
        let trims = context.low_disks.trim_wanted.swap(false, Ordering::Relaxed) || is_low || refused;
        if trims && trimmed.replace(Instant::now()).is_none() {
            context.shards.trim_history(&context.records(), true);
        } else if trimmed.take_if(|last| last.elapsed() > TRIM_FOR_AT_LEAST).is_some() {
            context.shards.trim_history(&context.records(), false);
        }
        if room.state != DiskSpaceState::Ample && transferred.elapsed() >= TRANSFER_INTERVAL {
            transferred = Instant::now();
            transfer_leadership(&context).await;
        }
    }
}

fn apply(context: &NodeContext, room: &DiskSpace) {
    let name = &context.config.node.name;
    context.budget.set_room(room.value_bytes(), &format!("the disk of node {name} is nearly full, {room}"));
    context.factory.raft_router.set_disk_full(room.state == DiskSpaceState::Full);
    context.factory.raft_router.refuse_commands(room.free_bytes < LEAST_FOR_DELETES);
    let allowance = Allowance {
        value_bytes: context.stores.storage.room_for_replication(),
        snapshot_bytes: context.stores.storage.room_for_snapshots(),
        others_with_room: others_with_room(context),
    };
    context.factory.mst_router.room().allow(allowance.clone());
    context.factory.raft_router.room().allow(allowance);
    gauge!("odgm_disk_free_bytes").set(room.free_bytes as f64);
    gauge!("odgm_disk_kept_bytes").set(room.kept_bytes as f64);
    gauge!("odgm_disk_total_bytes").set(room.total_bytes as f64);
    gauge!("odgm_disk_read_only").set(u8::from(room.state != DiskSpaceState::Ample));
}

fn others_with_room(context: &NodeContext) -> BTreeSet<NodeId> {
    let (present, now) = (context.links.peers().into_keys().map(|peer| NodeId(peer.0)), context.now());
    present.filter(|node| !context.low_disks.lacks_room(*node, now)).collect()
}

fn behind(context: &NodeContext) -> Option<Behind> {
    let groups = context.behind_for_lack_of_room();
    let snapshot_bytes = context.stores.storage.room_for_snapshots();
    (!groups.is_empty()).then_some(Behind { groups, snapshot_bytes })
}

fn report(context: &NodeContext, before: DiskSpaceState, room: &DiskSpace, behind: Option<Behind>) {
    if room.state != before {
        let dir = context.stores.dir.display();
        match room.state {
            DiskSpaceState::Ample => {
                tracing::info!(%dir, "the disk has room again, writes are taken: {room}")
            }
            DiskSpaceState::Short => {
                tracing::warn!(%dir, "the disk is nearly full, only deletes are taken: {room}")
            }
            DiskSpaceState::Full => {
                tracing::error!(%dir, "the disk is full, replicas here fall behind: {room}")
            }
        }
    }
    let low = room.state != DiskSpaceState::Ample;
    let message = messages::encode(&NodeRequest::DiskSpace { low, behind });
    for peer in context.links.peers().into_keys() {
        // A node that is away gets the next report.
        let _ = context.links.send(peer, Class::Control, message.clone());
    }
}

/// Refuses commands that add data to the shards served here that need a voter without space for their majority. Returns
/// whether there are any.
fn refuse_adds(context: &NodeContext) -> bool {
    let (mut refused, now, mut with_room) = (false, context.now(), others_with_room(context));
    // Its own disk refuses by the budget.
    with_room.insert(context.node);
    for (_, running) in context.shards.all() {
        let status = running.replica.state.status().borrow().clone();
        let low: Vec<NodeId> = status
            .voters
            .iter()
            .map(|(_, node)| *node)
            .filter(|node| *node != context.node && context.low_disks.is_low(*node, now))
            .collect();
        let able = status.voters.iter().filter(|(_, node)| with_room.contains(node)).count();
        let is_refused = status.role == Role::Serving
            && running.replica.raft.is_some()
            && !low.is_empty()
            && 2 * able <= status.voters.len();
        if is_refused {
            let map = context.records();
            let names: Vec<String> = low.iter().map(|node| map.name_of(*node)).collect();
            let reason = format!("the disks of other replicas, on {}, are nearly full", names.join(" and "));
            running.refuse_adds(Some(&reason));
        } else {
            running.refuse_adds(None);
        }
        refused |= is_refused;
    }
    refused
}

/// Transfers leadership to replicas on nodes with enough space.
async fn transfer_leadership(context: &NodeContext) {
    let now = context.now();
    for (_, running) in context.shards.all() {
        if let Some(raft) = &running.replica.raft {
            leadership::transfer_leadership(raft, |node| {
                *node != context.node && !context.low_disks.lacks_room(*node, now)
            })
            .await;
        }
    }
}
