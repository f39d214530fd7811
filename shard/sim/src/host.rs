//! Keeps the replicas of a simulated process running, under the [`Supervisor`] of a real node. Every node has a
//! replica of every group, so there are no records to follow.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use odgm_shard_protocol::object::{GroupId, ReplicaId};
use odgm_shard_server::replication::mst::MstShard;
use odgm_shard_server::replication::volume::{VolumeGuard, VolumeHost};
use odgm_shard_server::shard::ObjectShard;
use odgm_shard_server::supervision::{self, Assigned, Host};
use odgm_storage::composite::Damage;
use odgm_storage::log::AppendOnlyLogStorage;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::timer::BoxFuture;
use openraft_rt::AsyncRuntime;
use tokio::sync::Notify;

use super::replica::{Running, Starting};
use super::runtime::SimulatedRuntime;
use super::state::Shard;

pub(super) type Supervisor = supervision::Supervisor<SimulatedRuntime>;

/// Interval at which replicas that could not start are tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The replicas of a process.
pub(super) struct Replicas {
    pub(super) starting: Starting,
    pub(super) shards: Arc<Mutex<BTreeMap<u64, Running>>>,
    pub(super) failure: Arc<Mutex<Option<String>>>,
    pub(super) resumed: Notify,
}

impl Replicas {
    /// Runs in the current process, and never completes.
    pub(super) async fn run(self: Arc<Self>, supervisor: Arc<Supervisor>, volume: Arc<VolumeGuard>) {
        let (comparing, repairing) = (supervisor.clone(), supervisor.clone());
        drop(SimulatedRuntime::spawn(async move { comparing.watch_volume().await }));
        drop(SimulatedRuntime::spawn(async move { repairing.repair().await }));
        drop(SimulatedRuntime::spawn(supervisor.clone().watch_disks()));
        loop {
            supervisor.withdraw_restored().await;
            join_all(self.assigned().into_iter().map(|assigned| self.start(&supervisor, assigned))).await;
            // Every simulated restore can be detected in time.
            if let Some(incident) = volume.recovery().incident.filter(|incident| !incident.lost.is_empty()) {
                *self.failure.lock().unpoisoned() = Some(format!("writes may be lost: {incident:?}"));
            }
            volume.recovery().renew.into_iter().for_each(|group| volume.set_renewed(group));
            volume.finish_restore(self.assigned().into_iter().map(|assigned| assigned.group));
            tokio::select! {
                biased;
                () = volume.changed() => {}
                () = self.resumed.notified() => {}
                () = SimulatedRuntime::sleep(RETRY_INTERVAL) => {}
            }
        }
    }

    async fn start(&self, supervisor: &Arc<Supervisor>, assigned: Assigned) -> Option<()> {
        let (group, placement) = (assigned.group, self.starting.placement());
        let damage = || self.starting.files.directory(group.0).damage;
        let _claim =
            supervisor.claim(group).filter(|_| self.get(group).is_none() && damage() != Some(Damage::Log))?;
        let is_restored = supervisor.before_start(assigned, &placement).await.ok()?;
        let started = self.starting.run(group.0).await;
        if let (Err(error), None) = (&started, damage()) {
            *self.failure.lock().unpoisoned() = Some(format!("group {group} failed to start: {error}"));
        }
        let running = started.ok()?;
        self.shards.lock().unpoisoned().insert(group.0, running.clone());
        let (raft, supervisor) = (running.raft()?.clone(), supervisor.clone());
        drop(SimulatedRuntime::spawn(running.stop.run_until_cancelled_owned(async move {
            join_all(
                is_restored
                    .then(|| supervisor.rejoin(&raft, placement))
                    .into_iter()
                    .chain([supervisor.watch_for_fork(&raft)]),
            )
            .await;
        })));
        Some(())
    }

    fn get(&self, group: GroupId) -> Option<Running> {
        self.shards.lock().unpoisoned().get(&group.0).cloned()
    }
}

impl VolumeHost<SimulatedRuntime> for Replicas {
    fn writes(&self) -> u64 {
        let log = &self.starting.files.log;
        log.groups()
            .into_iter()
            .filter_map(|group| log.group(group).ok())
            .map(|log| log.statistics().appended)
            .sum()
    }

    fn raft(&self, group: GroupId) -> Option<Arc<Shard>> {
        self.get(group)?.replica.raft.clone()
    }

    fn mst(&self, group: GroupId) -> Option<Arc<MstShard<SimulatedRuntime>>> {
        self.get(group)?.replica.mst.clone()
    }
}

impl Host<SimulatedRuntime> for Replicas {
    fn assigned(&self) -> Vec<Assigned> {
        let (plan, replica) = (&self.starting.files.around.plan, ReplicaId(self.starting.replica));
        (1..=plan.shards).map(|group| Assigned { group: GroupId(group), replica, kind: plan.kind }).collect()
    }

    fn running(&self) -> Vec<GroupId> {
        self.shards.lock().unpoisoned().keys().copied().map(GroupId).collect()
    }

    fn object(&self, group: GroupId) -> Option<Arc<ObjectShard<SimulatedRuntime>>> {
        Some(self.get(group)?.object)
    }

    fn damage(&self) -> BTreeMap<GroupId, Damage> {
        let directories = self.starting.files.directories.lock().unpoisoned();
        directories
            .iter()
            .filter_map(|(group, directory)| Some((GroupId(*group), directory.damage?)))
            .collect()
    }

    fn close(&self, group: GroupId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Some(running) = self.get(group) else { return };
            running.stop.cancel();
            running.object.close().await;
            running.replica.state.close().await;
            self.shards.lock().unpoisoned().remove(&group.0);
        })
    }

    fn resume(&self, _: GroupId) {
        self.resumed.notify_one();
    }
}
