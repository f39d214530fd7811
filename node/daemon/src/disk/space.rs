//! Applies the [`DiskPolicy`]: measures this node's disk several times a second, decides, and reports to the other nodes.
//! In the same round, it fits the history of the collections in memory into their budget.

use std::sync::Arc;
use std::time::Duration;

use metrics::gauge;
use odgm_shard_protocol::object::NodeId;
use odgm_shard_server::cluster::formats::common_formats;
use odgm_shard_server::cluster::program::BOUNDED_COMMANDS;
use odgm_shard_server::liveness::Statuses;
use odgm_shard_server::replication::{DiskFacts, DiskPolicy, DiskReport, memory_policy, stuck_for_space};
use odgm_storage::composite::{DiskMeasurement, DiskSpaceState, Shortage};
use odgm_transport::link::PeerId;
use odgm_transport::uptime;
use tokio::sync::watch;

use crate::disk::local::LocalDisk;
use crate::disk::reclaim;
use crate::member::leadership;

/// Interval between disk measurements. The request budget bounds how much clients can write in between.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The same, while nothing is written.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The same, while commands wait for the next measurement.
const BURST_INTERVAL: Duration = Duration::from_millis(10);
/// Interval between leadership transfer attempts while the disk is nearly full.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(5);

/// Monitors disk space until the node stops.
pub(crate) async fn watch(disk: Arc<LocalDisk>) {
    let (policy, policies) = watch::channel(DiskPolicy::decide(&DiskFacts::default()));
    // Transfers take time, and disk measurements must continue during them.
    let reclaiming = disk.member.stop.run_until_cancelled(reclaim::follow(&disk, policies.clone()));
    let transfers = disk.member.stop.run_until_cancelled(transfer_leadership(&disk, policies));
    tokio::join!(decide(&disk, policy), transfers, reclaiming);
}

async fn decide(disk: &LocalDisk, published: watch::Sender<DiskPolicy>) {
    let mut pause = Duration::ZERO;
    let mut logged = DiskMeasurement::default();
    let mut refuses = false;
    while disk.member.stop.run_until_cancelled(next_measurement(disk, pause)).await.is_some() {
        let memory = disk.stores.storage.memory().measure();
        disk.member
            .shards
            .limit_memory_history(&disk.member.records(), memory_policy::history_bytes(&memory));
        gauge!("odgm_memory_collections_bytes").set(memory.bytes.iter().sum::<u64>() as f64);
        gauge!("odgm_memory_collections_limit_bytes").set(memory.limit.unwrap_or_default() as f64);
        let is_idle = disk.stores.storage.is_idle() && logged.shortage().is_none() && !refuses;
        pause = if is_idle { IDLE_INTERVAL } else { CHECK_INTERVAL };
        let (stores, inflight) = (disk.stores.clone(), disk.budget.begin_measurement());
        let refused_value = disk.budget.lacked_room();
        let measuring =
            tokio::task::spawn_blocking(move || stores.storage.measure_disk_after(inflight, refused_value));
        // The log's health check reports the failure.
        let Ok(Ok(measured)) = measuring.await else { continue };
        let behind = disk.groups_out_of_space();
        let peers = disk.member.links.peers().into_keys().map(|peer| NodeId(peer.0));
        let policy = DiskPolicy::decide(&DiskFacts {
            node: disk.member.node,
            measured,
            is_behind: !behind.is_empty(),
            refused_value,
            peers: peers.map(|peer| (peer, DiskReport::of(peer, &disk.member.liveness.statuses()))).collect(),
        });
        apply(disk, &policy, &measured);
        update_metrics(&measured);
        log_change(disk, &std::mem::replace(&mut logged, measured), &measured);
        // A replica can also be rebuilt in its own space. The report counts bytes that are written twice.
        let replaceable =
            behind.iter().filter_map(|group| Some(disk.member.shards.get(*group)?.data.size_bytes())).min();
        let in_place = replaceable.unwrap_or(0).saturating_sub(measured.headroom_bytes()) / 2;
        disk.member.liveness.update(|own| {
            policy.describe(behind, own);
            own.behind
                .iter_mut()
                .for_each(|it| it.snapshot_bytes = it.snapshot_bytes.saturating_add(in_place));
        });
        // Skip this unless needed, because there may be thousands of shards.
        let statuses = disk.member.liveness.statuses();
        if refuses || policy.has_low_peers() || statuses.valid().any(|(_, status)| status.behind.is_some()) {
            refuses = refuse_commands(disk, &policy, &statuses);
        }
        published.send_replace(policy);
    }
}

async fn next_measurement(disk: &LocalDisk, pause: Duration) {
    tokio::select! {
        () = uptime::pause(pause) => {}
        () = disk.budget.measurement_wanted() => tokio::time::sleep(BURST_INTERVAL).await,
    }
}

fn apply(disk: &LocalDisk, policy: &DiskPolicy, measured: &DiskMeasurement) {
    // A node running an earlier version would not take over, leaving the shard unserved.
    let mut avoided = policy.low_nodes();
    if !avoided.is_empty() && common_formats(&disk.member.records()) < BOUNDED_COMMANDS {
        avoided.clear();
    }
    if disk.mst_router.avoid(avoided) {
        let replicas = disk.member.shards.all();
        replicas
            .iter()
            .filter_map(|(_, running)| running.replica.mst.as_ref())
            .for_each(|mst| mst.update_role());
    }
    // After the roles, so that a refused sample finds the successor.
    let reason = format!("the disk of node {} is nearly full, {measured}", disk.member.config.node.name);
    disk.budget.set_room(policy.client_bytes, &reason);
    disk.raft_router.apply_disk_policy(policy);
    disk.raft_router.room().set_headroom(measured.headroom_bytes());
    disk.mst_router.room().allow(policy.allowance.clone());
    let [spare, most] = [measured.free(), measured.total].map(|space| space.minus(measured.kept()).bytes);
    disk.budget.uploads().set_own(spare, most);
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

fn log_change(disk: &LocalDisk, before: &DiskMeasurement, now: &DiskMeasurement) {
    if (before.state(), before.shortage()) == (now.state(), now.shortage()) {
        return;
    }
    let (dir, shortage) = (disk.stores.dir.display(), now.shortage().map(Shortage::name));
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
/// disk space, and all commands if that voter is behind. Returns whether any shard is affected.
fn refuse_commands(disk: &LocalDisk, policy: &DiskPolicy, statuses: &Statuses) -> bool {
    let (mut refuses, map, peers) = (false, disk.member.records(), disk.member.links.peers());
    let is_present = |node: NodeId| node == disk.member.node || peers.contains_key(&PeerId(node.0));
    for (group, running) in disk.member.shards.all() {
        let stuck = stuck_for_space(group, &running.voters(), is_present, statuses, |node| map.name_of(node));
        running.object.refuse_commands(stuck.as_deref());
        let blocking = running.blocking_voters(policy);
        let reason = (!blocking.is_empty()).then(|| {
            let names: Vec<String> = blocking.iter().map(|node| map.name_of(*node)).collect();
            format!("the disks of other replicas, on {}, are nearly full", names.join(" and "))
        });
        running.object.refuse_adds(reason.as_deref());
        refuses |= reason.is_some() || stuck.is_some();
    }
    refuses
}

/// Transfers leadership to the policy's successors whenever it has any.
async fn transfer_leadership(disk: &LocalDisk, mut policy: watch::Receiver<DiskPolicy>) {
    while policy.wait_for(|policy| !policy.successors.is_empty()).await.is_ok() {
        for (_, running) in disk.member.shards.all() {
            if let Some(raft) = &running.replica.raft {
                let successors = policy.borrow().successors.clone();
                leadership::transfer_leadership(&disk.member, raft, |node| successors.contains(node)).await;
            }
        }
        tokio::time::sleep(TRANSFER_INTERVAL).await;
    }
}
