//! Handling of restored data directories in a simulated node: the node logic around its [`VolumeGuard`].

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use odgm_shard_protocol::object::GroupId;
use odgm_shard_server::replication::mst::MstShard;
use odgm_shard_server::replication::volume::{VolumeGuard, VolumeHost};
use odgm_storage::disk::{Disk, OpenMode, SimDisk};
use odgm_storage::log::{AppendLog, AppendOnlyLogStorage};
use odgm_storage::unpoisoned::Unpoisoned;
use openraft_rt::AsyncRuntime;

use super::life::{self, Life};
use super::replica::Running;
use super::runtime::SimulatedRuntime;
use super::state::Shard;

/// The directory of a node's ledger.
pub(super) const DIR: &str = "/volume";
/// How often a process checks whether its replicas have started.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The log and the replicas of a process.
pub(super) struct Host {
    pub(super) log: Arc<AppendLog>,
    pub(super) shards: Arc<Mutex<BTreeMap<u64, Running>>>,
}

impl VolumeHost<SimulatedRuntime> for Host {
    fn writes(&self) -> u64 {
        let logs = self.log.groups().into_iter().filter_map(|group| self.log.group(group).ok());
        logs.map(|log| log.statistics().appended).sum()
    }

    fn raft(&self, group: GroupId) -> Option<Arc<Shard>> {
        self.shards.lock().unpoisoned().get(&group.0)?.raft().cloned()
    }

    /// Only the disks of Raft groups are restored.
    fn mst(&self, _: GroupId) -> Option<Arc<MstShard<SimulatedRuntime>>> {
        None
    }
}

/// Copies the ledger of a lost disk to the new one. A real node with a new disk gets a new id, so it is not
/// mistaken for a restored node. A simulated node keeps its id and would be.
pub(super) fn keep_ledger(lost: &SimDisk, new: &SimDisk) -> odgm_storage::Result<()> {
    let dir = Path::new(DIR);
    new.create_dir_all(dir)?;
    for path in ["generation.0", "generation.1"].map(|name| dir.join(name)) {
        if let Some(bytes) = lost.bytes(&path) {
            let file = new.open(&path, OpenMode::Create)?;
            file.write_at(&bytes, 0)?;
            file.sync_all()?;
        }
    }
    new.sync_dir(dir)
}

/// Starts the tasks in the current process, which hosts groups 1 to `groups`. Every simulated restore can be
/// detected in time, so a fork is a failure.
pub(super) fn spawn(guard: Arc<VolumeGuard>, host: Host, groups: u64, failure: Arc<Mutex<Option<String>>>) {
    let host = Arc::new(host);
    let (running, node) = (guard.clone(), host.clone());
    life::spawn(Life::current(), Box::pin(async move { running.run(&*node).await }));
    let recovering = async move {
        while (host.shards.lock().unpoisoned().len() as u64) < groups {
            SimulatedRuntime::sleep(POLL_INTERVAL).await;
        }
        let replicas: Vec<_> = (1..=groups).filter_map(|group| host.raft(GroupId(group))).collect();
        for raft in replicas.clone() {
            let (guard, failure) = (guard.clone(), failure.clone());
            let watching = async move {
                guard.forked(&raft).await;
                *failure.lock().unpoisoned() = Some(format!("group {} has forked", raft.group()));
            };
            life::spawn(Life::current(), Box::pin(watching));
        }
        recover(&guard, &replicas).await;
    };
    life::spawn(Life::current(), Box::pin(recovering));
}

async fn recover(guard: &VolumeGuard, replicas: &[Arc<Shard>]) {
    loop {
        let quarantine = async {
            for raft in replicas {
                raft.set_restored();
            }
        };
        guard.quarantine(quarantine).await;
        let restored = replicas.iter().filter(|raft| guard.is_restored(raft.group()));
        let recovering = async {
            futures_util::future::join_all(restored.map(|raft| async move {
                guard.rejoin(raft).await;
                guard.set_rejoined(raft.group());
            }))
            .await;
            guard.finish_restore(replicas.iter().map(|raft| raft.group()));
            std::future::pending().await
        };
        // As in a real node, a second restore may be detected during recovery, and no peer is admitted until
        // it is handled.
        tokio::select! {
            biased;
            () = recovering => {}
            () = guard.changed() => {}
        }
    }
}
