//! Applies the [`DiskPolicy`]: measures this node's disk several times a second, decides, and reports to the other nodes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use metrics::gauge;
use odgm_shard_protocol::object::NodeId;
use odgm_shard_server::cluster::formats::common_formats;
use odgm_shard_server::cluster::program::BOUNDED_COMMANDS;
use odgm_shard_server::replication::{DiskFacts, DiskPolicy, Reclaim, Role};
use odgm_storage::composite::{DiskMeasurement, DiskSpaceState, Shortage};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior};

use crate::context::NodeContext;
use crate::peers::messages::{self, Behind, NodeRequest};
use crate::peers::reports::ReportSchedule;
use crate::shards::leadership;

/// Interval between disk measurements. The request budget bounds how much clients can write in between.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between leadership transfer attempts while the disk is nearly full.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(5);
/// History stays trimmed until there has been enough free space for this long.
const TRIM_FOR_AT_LEAST: Duration = Duration::from_secs(60);

/// Monitors disk space until the node stops.
pub(crate) async fn watch(context: Arc<NodeContext>) {
    let (policy, policies) = watch::channel(DiskPolicy::decide(&DiskFacts::default()));
    // Transfers take time, and disk measurements must continue during them.
    let transfers = context.stop.run_until_cancelled(transfer_leadership(&context, policies));
    tokio::join!(decide(&context, policy), transfers);
}

async fn decide(context: &NodeContext, published: watch::Sender<DiskPolicy>) {
    let mut polls = tokio::time::interval(CHECK_INTERVAL);
    polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut logged, mut reports) = (DiskMeasurement::default(), ReportSchedule::default());
    let (mut trimmed, mut refuses): (Option<Instant>, bool) = (None, false);
    while context.stop.run_until_cancelled(polls.tick()).await.is_some() {
        let (stores, inflight) = (context.stores.clone(), context.budget.taken_bytes());
        let measuring = tokio::task::spawn_blocking(move || stores.storage.measure_disk(inflight));
        // The log's health check reports the failure.
        let Ok(Ok(measured)) = measuring.await else { continue };
        let behind = context.groups_out_of_space();
        let peers = context.links.peers().into_keys().map(|peer| NodeId(peer.0));
        let policy = DiskPolicy::decide(&DiskFacts {
            node: context.node,
            measured,
            is_behind: !behind.is_empty(),
            refused_value: context.budget.lacked_room(),
            peers: peers.map(|peer| (peer, context.reports().disk(peer, context.now()))).collect(),
        });
        apply(context, &policy, &measured);
        update_metrics(&measured);
        log_change(context, &std::mem::replace(&mut logged, measured), &measured);
        if let Some(report) = reports.due(policy.report, context.now()) {
            let behind = Behind { groups: behind, snapshot_bytes: policy.allowance.snapshot_bytes };
            let behind = report.is_behind.then_some(behind);
            messages::broadcast(&context.links, &NodeRequest::DiskSpace { low: report.is_low, behind });
        }
        // Skip this unless needed, because there may be thousands of shards.
        if refuses || policy.has_low_peers() {
            refuses = refuse_adds(context, &policy);
        }
        let for_follower = context.disk.trim_wanted.swap(false, Ordering::Relaxed);
        let trims = for_follower || refuses || policy.reclaim == Reclaim::Everything;
        if trims && trimmed.replace(Instant::now()).is_none() {
            context.shards.trim_history(&context.records(), true);
        } else if trimmed.take_if(|last| last.elapsed() > TRIM_FOR_AT_LEAST).is_some() {
            context.shards.trim_history(&context.records(), false);
        }
        published.send_replace(policy);
    }
}

fn apply(context: &NodeContext, policy: &DiskPolicy, measured: &DiskMeasurement) {
    let reason = format!("the disk of node {} is nearly full, {measured}", context.config.node.name);
    context.budget.set_room(policy.client_bytes, &reason);
    context.factory.raft_router.apply_disk_policy(policy);
    context.factory.mst_router.room().allow(policy.allowance.clone());
    context.disk.want_reclaim(policy.reclaim);
    // A node running an earlier version would not take over, leaving the shard unserved.
    let mut avoided = policy.low_nodes();
    if !avoided.is_empty() && common_formats(&context.records()) < BOUNDED_COMMANDS {
        avoided.clear();
    }
    if context.factory.mst_router.avoid(avoided) {
        let replicas = context.shards.all();
        replicas
            .iter()
            .filter_map(|(_, running)| running.replica.mst.as_ref())
            .for_each(|mst| mst.update_role());
    }
}

fn update_metrics(measured: &DiskMeasurement) {
    let (free, kept, total) = (measured.free(), measured.kept(), measured.total);
    gauge!("odgm_disk_free_bytes").set(free.bytes as f64);
    gauge!("odgm_disk_kept_bytes").set(kept.bytes as f64);
    gauge!("odgm_disk_total_bytes").set(total.bytes as f64);
    gauge!("odgm_disk_free_inodes").set(free.inodes as f64);
    gauge!("odgm_disk_kept_inodes").set(kept.inodes as f64);
    gauge!("odgm_disk_total_inodes").set(total.inodes as f64);
    gauge!("odgm_disk_read_only").set(u8::from(measured.state() != DiskSpaceState::Ample));
    for shortage in Shortage::ALL {
        let is_short = measured.shortage() == Some(shortage);
        gauge!("odgm_disk_shortage", "resource" => shortage.name()).set(u8::from(is_short));
    }
}

fn log_change(context: &NodeContext, before: &DiskMeasurement, now: &DiskMeasurement) {
    if (before.state(), before.shortage()) == (now.state(), now.shortage()) {
        return;
    }
    let (dir, shortage) = (context.stores.dir.display(), now.shortage().map(Shortage::name));
    match now.state() {
        DiskSpaceState::Ample => {
            tracing::info!(%dir, "the disk has free space again, accepting writes: {now}")
        }
        DiskSpaceState::Short => {
            tracing::warn!(%dir, shortage, "the disk is nearly full, accepting only deletes: {now}");
        }
        DiskSpaceState::Full => {
            tracing::error!(%dir, shortage, "the disk is full, local replicas are falling behind: {now}");
        }
    }
}

/// Rejects commands that add data on locally served shards whose majority depends on a voter that is low on
/// disk space. Returns whether any shard is affected.
fn refuse_adds(context: &NodeContext, policy: &DiskPolicy) -> bool {
    let (mut refuses, map) = (false, context.records());
    for (_, running) in context.shards.all() {
        let status = running.replica.state.status().borrow().clone();
        let leads = status.role == Role::Serving && running.replica.raft.is_some();
        let voters: Vec<NodeId> = status.voters.iter().map(|(_, node)| *node).collect();
        let blocking = if leads { policy.blocking_voters(&voters) } else { Vec::new() };
        let reason = (!blocking.is_empty()).then(|| {
            let names: Vec<String> = blocking.iter().map(|node| map.name_of(*node)).collect();
            format!("the disks of other replicas, on {}, are nearly full", names.join(" and "))
        });
        running.refuse_adds(reason.as_deref());
        refuses |= reason.is_some();
    }
    refuses
}

/// Transfers leadership to the policy's successors whenever it has any.
async fn transfer_leadership(context: &NodeContext, mut policy: watch::Receiver<DiskPolicy>) {
    while policy.wait_for(|policy| !policy.successors.is_empty()).await.is_ok() {
        for (_, running) in context.shards.all() {
            if let Some(raft) = &running.replica.raft {
                let successors = policy.borrow().successors.clone();
                leadership::transfer_leadership(context, raft, |node| successors.contains(node)).await;
            }
        }
        tokio::time::sleep(TRANSFER_INTERVAL).await;
    }
}
