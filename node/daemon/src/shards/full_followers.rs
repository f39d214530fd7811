//! Recovers followers that lag for lack of disk space, once a snapshot of their shard fits on their disk.
//!
//! Log replication cannot do this: the deletes that would free space come after the values that do not fit.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use odgm_shard_protocol::object::{NodeId, ReplicaId};
use odgm_shard_server::replication::{Role, ShardState};
use odgm_storage::data::fjall::MAX_REFERENCES;
use odgm_storage::data::{DataView, Direction, Keyspace};
use odgm_transport::uptime;

use crate::disk::local::LocalDisk;
use crate::member::table::RunningReplica;

/// Minimum interval between rounds.
const INTERVAL: Duration = Duration::from_secs(3);
/// Ratio of pause time to round time. A round reads data, and rounds may be unsuccessful for days.
const SHARE: u32 = 10;

/// Whether a snapshot fits on a follower's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fit {
    Whole,
    WithoutHistory,
    TooLarge,
}

/// Monitors the followers of the shards that this node serves, until the node stops.
pub(crate) async fn follow(disk: Arc<LocalDisk>) {
    let (mut pause, mut known) = (INTERVAL, BTreeSet::new());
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
                if before.contains(&(group, node)) {
                    disk.member.stop.run_until_cancelled(recover_follower(&disk, &running, node, fit)).await;
                }
            }
        }
        disk.raft_router.room().set_without_room(full_followers);
        pause = INTERVAL.max(begun.elapsed() * SHARE);
    }
}

fn is_served(running: &RunningReplica) -> bool {
    running.replica.state.status().borrow().role == Role::Serving
}

async fn recover_follower(disk: &LocalDisk, running: &RunningReplica, node: NodeId, fit: Fit) {
    match (fit, &running.replica.raft) {
        (Fit::Whole, Some(raft)) => {
            let status = raft.status().borrow().clone();
            let members = status.voters.iter().chain(&status.learners);
            let there: Vec<ReplicaId> = members.filter(|(_, at)| *at == node).map(|(id, _)| *id).collect();
            if let Err(error) = raft.snapshot_for(&there).await {
                tracing::warn!(group = %running.group, %error, "failed to take a snapshot for a follower that is out of disk space");
            }
        }
        (Fit::WithoutHistory, _) => disk.trim_wanted.store(true, Ordering::Relaxed),
        (Fit::Whole | Fit::TooLarge, _) => {}
    }
}

/// The files are smaller than the rows if the rows compress well or share payloads, and larger after deletes.
async fn measure(running: &RunningReplica, free_bytes: u64) -> Fit {
    let data = running.data.clone();
    let measuring = move || {
        if data.size_bytes() * u64::from(MAX_REFERENCES) <= free_bytes {
            Ok(Fit::Whole)
        } else {
            fit(&*data.view(), free_bytes)
        }
    };
    let measured = async { anyhow::Ok(tokio::task::spawn_blocking(measuring).await??) };
    measured.await.unwrap_or_else(|error| {
        tracing::warn!(group = %running.group, %error, "failed to measure the data size of a shard");
        Fit::TooLarge
    })
}

/// Sums the row sizes, stopping once they exceed `free_bytes`.
fn fit(view: &dyn DataView, mut free_bytes: u64) -> odgm_storage::Result<Fit> {
    for keyspace in [Keyspace::Data, Keyspace::Index, Keyspace::Meta, Keyspace::History] {
        for row in view.scan(keyspace, Bound::Unbounded, Bound::Unbounded, Direction::Forward) {
            let (key, value) = row?;
            match free_bytes.checked_sub((key.len() + value.len()) as u64) {
                Some(left) => free_bytes = left,
                None if keyspace == Keyspace::History => return Ok(Fit::WithoutHistory),
                None => return Ok(Fit::TooLarge),
            }
        }
    }
    Ok(Fit::Whole)
}

#[cfg(test)]
mod tests {
    use odgm_storage::data::{ApplicationDataStorage, Durability, MemoryData, WriteBatch};

    use super::*;

    #[test]
    fn history_is_discarded_only_where_that_helps() {
        let (data, mut batch) = (MemoryData::new(1 << 20), WriteBatch::default());
        batch.put(Keyspace::Data, "k", vec![0; 99]);
        batch.put(Keyspace::History, "k", vec![0; 199]);
        data.write(batch, Durability::Later).unwrap();
        let fits = [99, 100, 299, 300].map(|room| fit(&*data.view(), room).unwrap());
        assert_eq!(fits, [Fit::TooLarge, Fit::WithoutHistory, Fit::WithoutHistory, Fit::Whole]);
    }
}
