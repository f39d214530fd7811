//! The state of a node's supervisor, and the condition of each replica.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use odgm_shard_protocol::object::GroupId;
use odgm_storage::composite::Damage;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::{Links, PeerId};
use odgm_transport::timer::BoxFuture;
use tokio::sync::Notify;

use super::condition::Condition;
use super::host::{Host, ReplicaFiles};
use super::messages::Reply;
use super::probe::Probe;
use crate::replication::mst::MstRouter;
use crate::replication::raft::RaftRouter;
use crate::replication::volume::VolumeGuard;
use crate::replication::{Role, ShardFactory, ShardState, ShardStatus};
use crate::runtime::Runtime;
use crate::{Error, Result};

/// The id of a request for a snapshot, and its reply once it is known.
type Export = (u64, Arc<OnceLock<Reply>>);

/// Watches and repairs the replicas of one node.
///
/// The node runs [`Supervisor::watch_disks`] and [`Supervisor::repair`], and passes requests to
/// [`Supervisor::answer`]. It starts a replica only with a [`Claim`] and after [`Supervisor::before_start`].
pub struct Supervisor<R: Runtime> {
    pub(super) host: Arc<dyn Host<R>>,
    files: Arc<dyn ReplicaFiles>,
    pub(super) volume: Arc<VolumeGuard>,
    pub(super) raft_router: Arc<RaftRouter<R>>,
    pub(super) mst_router: Arc<MstRouter>,
    pub(super) started: Duration,
    pub(super) probe: Mutex<Probe>,
    pub(super) exports: Mutex<BTreeMap<(GroupId, PeerId), Export>>,
    /// The replicas that are being rebuilt, with the condition that made it necessary.
    pub(super) rebuilding: Mutex<BTreeMap<GroupId, Condition>>,
    /// The replicas whose stored state was rejected at their last start.
    pub(super) unstartable: Mutex<BTreeSet<GroupId>>,
    pub(super) inspect: Notify,
    claimed: Arc<Mutex<BTreeSet<GroupId>>>,
}

/// The exclusive right to start a replica or to replace its files.
#[derive(Debug)]
pub struct Claim(Arc<Mutex<BTreeSet<GroupId>>>, GroupId);

impl Drop for Claim {
    fn drop(&mut self) {
        self.0.lock().unpoisoned().remove(&self.1);
    }
}

impl<R: Runtime> Supervisor<R> {
    /// Creates the supervisor of a node.
    pub fn new(
        host: Arc<dyn Host<R>>,
        files: Arc<dyn ReplicaFiles>,
        volume: Arc<VolumeGuard>,
        factory: &ShardFactory<R>,
    ) -> Arc<Self> {
        Arc::new(Supervisor {
            host,
            files,
            volume,
            raft_router: factory.raft_router.clone(),
            mst_router: factory.mst_router.clone(),
            started: R::uptime(),
            probe: Mutex::default(),
            exports: Mutex::default(),
            rebuilding: Mutex::default(),
            unstartable: Mutex::default(),
            inspect: Notify::new(),
            claimed: Arc::default(),
        })
    }

    /// Returns the claim on a replica, unless another task has it.
    pub fn claim(&self, group: GroupId) -> Option<Claim> {
        let is_free = self.claimed.lock().unpoisoned().insert(group);
        is_free.then(|| Claim(self.claimed.clone(), group))
    }

    /// Returns the condition of the local replica of a group. Never blocks.
    pub fn condition(&self, group: GroupId) -> Condition {
        if let Some(condition) = self.rebuilding.lock().unpoisoned().get(&group) {
            return *condition;
        }
        let raft = self.host.raft(group);
        let has_failed =
            self.status(group).is_some_and(|status| status.role == Role::Stopped && status.failure.is_some());
        match self.host.damage().get(&group) {
            _ if self.volume.is_forked(group) => Condition::Forked,
            Some(Damage::Log) => Condition::Lost,
            Some(Damage::Data) => Condition::Damaged,
            None if has_failed || self.unstartable.lock().unpoisoned().contains(&group) => Condition::Damaged,
            None if raft.as_ref().is_some_and(|raft| raft.is_quarantined()) => Condition::Quarantined,
            None if self.volume.is_restored(group) => Condition::Restored,
            None if raft.is_some_and(|raft| raft.is_incomplete()) => Condition::Incomplete,
            None => Condition::Sound,
        }
    }

    /// Returns the replicas that are being rebuilt from another one.
    pub fn rebuilding(&self) -> BTreeMap<GroupId, Condition> {
        self.rebuilding.lock().unpoisoned().clone()
    }

    /// Records whether a replica has started.
    pub fn note_start(&self, group: GroupId, error: Option<&Error>) {
        let mut unstartable = self.unstartable.lock().unpoisoned();
        match error {
            Some(Error::Internal(_)) => unstartable.insert(group),
            _ => unstartable.remove(&group),
        };
    }

    /// Inspects the replicas now instead of in the next round.
    pub fn inspect(&self) {
        self.inspect.notify_one();
    }

    pub(super) fn links(&self) -> &Links {
        self.raft_router.links()
    }

    pub(super) fn status(&self, group: GroupId) -> Option<ShardStatus> {
        let status =
            self.host.raft(group).map(|raft| raft.status()).or_else(|| Some(self.host.mst(group)?.status()));
        status.map(|status| status.borrow().clone())
    }

    pub(super) fn on_files<T: Send + 'static>(
        &self,
        call: impl FnOnce(&dyn ReplicaFiles) -> odgm_storage::Result<T> + Send + 'static,
    ) -> BoxFuture<'static, Result<T>> {
        let files = self.files.clone();
        Box::pin(async move { Ok(R::blocking(move || call(&*files)).await?) })
    }
}

impl<R: Runtime> fmt::Debug for Supervisor<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Supervisor").finish_non_exhaustive()
    }
}
