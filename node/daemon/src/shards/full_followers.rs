//! Recovers followers that lag for lack of disk space, once a snapshot of their shard fits on their disk.
//!
//! Log replication cannot do this: the deletes that would free space come after the values that do not fit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use odgm_shard_protocol::object::{NodeId, ReplicaId};
use odgm_shard_server::replication::raft::MIN_STREAMED_BYTES;
use odgm_shard_server::replication::{Role, ShardState};
use odgm_storage::data::MAX_REFERENCES;
use odgm_transport::uptime;

use crate::disk::local::LocalDisk;
use crate::disk::reclaim;
use crate::member::table::RunningReplica;

/// Minimum interval between rounds.
const INTERVAL: Duration = Duration::from_secs(3);
/// Ratio of pause time to round time. A round may rewrite data, and rounds may be unsuccessful for days.
const SHARE: u32 = 10;
/// The least time between two compactions for the same lagging follower. The files may stay larger than their rows.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(3600);

/// Whether a snapshot fits on a follower's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fit {
    Whole,
    WithoutDeadData,
    TooLarge,
}

/// Monitors the followers of the shards that this node serves, until the node stops.
pub(crate) async fn follow(disk: Arc<LocalDisk>) {
    let (mut pause, mut known, mut compacted) = (INTERVAL, BTreeSet::new(), BTreeMap::new());
    while disk.member.stop.run_until_cancelled(uptime::pause(pause)).await.is_some() {
        let (begun, before) = (Instant::now(), std::mem::take(&mut known));
        let mut full_followers = BTreeSet::new();
        let statuses = disk.member.liveness.statuses();
        for (node, status) in statuses.valid().collect::<Vec<_>>() {
            let Some(behind) = status.behind.clone() else { continue };
            for group in behind.groups {
                let Some(running) = disk.member.shards.get(group).filter(|running| is_served(running)) else {
                    continue;
                };
                let fit = measure(&running, behind.snapshot_bytes).await;
                known.insert((group, node));
                full_followers.extend((fit != Fit::Whole).then_some((group, node)));
                // A follower that has just fallen behind often recovers on its own once its node has
                // reclaimed space.
                let is_lasting = before.contains(&(group, node));
                let mut may_compact = || {
                    let is_due = compacted.get(&group).is_none_or(|last| begun > *last + COMPACTION_INTERVAL);
                    compacted.extend(is_due.then_some((group, begun)));
                    is_due
                };
                if is_lasting && (fit != Fit::WithoutDeadData || may_compact()) {
                    disk.member.stop.run_until_cancelled(recover_follower(&running, node, fit)).await;
                }
            }
        }
        compacted.retain(|group, _| known.iter().any(|(lagging, _)| lagging == group));
        disk.raft_router.room().set_without_room(full_followers);
        pause = INTERVAL.max(begun.elapsed() * SHARE);
    }
}

fn is_served(running: &RunningReplica) -> bool {
    running.replica.state.status().borrow().role == Role::Serving
}

async fn recover_follower(running: &RunningReplica, node: NodeId, fit: Fit) {
    match (fit, &running.replica.raft) {
        (Fit::Whole, Some(raft)) => {
            let status = raft.status().borrow().clone();
            let members = status.voters.iter().chain(&status.learners);
            let there: Vec<ReplicaId> = members.filter(|(_, at)| *at == node).map(|(id, _)| *id).collect();
            if let Err(error) = raft.snapshot_for(&there).await {
                tracing::warn!(group = %running.group, %error, "failed to take a snapshot for a follower that is out of disk space");
            }
        }
        (Fit::WithoutDeadData, _) => {
            let _one = running.compacted.lock().await;
            if let Err(error) = reclaim::compact(running).await {
                tracing::warn!(group = %running.group, %error, "failed to compact a replica for a follower that is out of disk space");
            }
        }
        (Fit::Whole | Fit::TooLarge, _) => {}
    }
}

/// `free_bytes` counts bytes that are written twice, as those of a snapshot file are. A checkpoint is written once.
async fn measure(running: &RunningReplica, free_bytes: u64) -> Fit {
    let (data, state) = (running.data.clone(), running.replica.state.clone());
    let measuring = move || {
        let view = state.view();
        anyhow::Ok(fit(data.size_bytes(), view.usage()?.bytes + view.history_bytes()?, free_bytes))
    };
    let measured = async { tokio::task::spawn_blocking(measuring).await? };
    measured.await.unwrap_or_else(|error| {
        tracing::warn!(group = %running.group, %error, "failed to measure the data size of a shard");
        Fit::TooLarge
    })
}

/// The files are smaller than the rows if the rows compress well or share payloads, and larger after deletes.
fn fit(file_bytes: u64, row_bytes: u64, free_bytes: u64) -> Fit {
    let sent = |files: u64| {
        if files >= MIN_STREAMED_BYTES { files / 2 } else { row_bytes.min(files * u64::from(MAX_REFERENCES)) }
    };
    if sent(file_bytes) <= free_bytes {
        Fit::Whole
    } else if sent(row_bytes) <= free_bytes {
        Fit::WithoutDeadData
    } else {
        Fit::TooLarge
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_compacts_only_where_that_helps() {
        let fits = [49, 50, 149, 150].map(|mib| fit(300 << 20, 100 << 20, mib << 20));
        assert_eq!(fits, [Fit::TooLarge, Fit::WithoutDeadData, Fit::WithoutDeadData, Fit::Whole]);
        assert_eq!(fit(110 << 20, 100 << 20, 52 << 20), Fit::WithoutDeadData);
    }
}
