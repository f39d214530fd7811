//! Recovery of a node whose data directory went back in time, and of replicas whose group has abandoned their history.
//!
//! [`VolumeGuard`](crate::replication::volume::VolumeGuard) detects both cases.
//!
//! | replica | after a restore |
//! |---|---|
//! | `raft`, and the system shard | does not count until it has caught up with a confirmed leader |
//! | `mst`, `eventual` | sends its entries to another replica, is deleted, and is copied from that replica |
//! | `none`, or the only replica | continues with its existing data |
//!
//! If revisions were rolled back, the collection gets a new incarnation.

use std::time::Duration;

use odgm_shard_protocol::object::GroupId;
use odgm_transport::timer::BoxFuture;

use super::host::{Assigned, Disposal};
use super::supervisor::Supervisor;
use crate::cluster::{ReplicaRecord, Replication};
use crate::planted::{Bug, planted};
use crate::replication::mst::RestoredTable;
use crate::replication::raft::RaftShard;
use crate::replication::volume::Salvage;
use crate::runtime::Runtime;
use crate::{Error, Result};

/// How long after startup a restored `mst` or `eventual` replica waits for all other replicas. After that,
/// one replica is enough.
const WAIT_FOR_ALL: Duration = Duration::from_secs(15);

impl<R: Runtime> Supervisor<R> {
    /// Compares the data directory with what the other nodes have recorded about it. Never completes.
    pub fn watch_volume(&self) -> BoxFuture<'_, ()> {
        self.volume.run(&*self.host)
    }

    /// If a restore was detected, withdraws the running replicas from their groups. Those that are closed restart as
    /// restored. No replica may be starting.
    pub fn withdraw_restored(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.volume.quarantine(async {
            self.host.raft(GroupId::SYSTEM).inspect(|system| _ = system.set_restored());
            for group in self.host.running() {
                // Too late to withdraw: the group may have relied on this replica, and may now need it for a majority.
                if self.host.raft(group).is_some_and(|raft| raft.has_caught_up()) {
                    self.report_loss(group);
                    self.volume.set_rejoined(group);
                } else {
                    self.host.close(group).await;
                }
            }
        }))
    }

    /// Reports a Raft replica for deletion when its group turns out to have abandoned its history.
    pub fn watch_for_fork<'a>(&'a self, raft: &'a RaftShard<R>) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            self.volume.forked(raft).await;
            tracing::error!(
                group = %raft.group(),
                applied = raft.applied().map(|at| at.index),
                "acknowledged writes were lost: the group continued without entries that this replica had \
                 committed, because another data directory was restored or lost writes; this replica will be \
                 deleted and rebuilt from the leader"
            );
            self.volume.set_forked(raft.group());
        })
    }

    /// Deletes the forked replica of a group. Its replacement starts as restored.
    ///
    /// # Errors
    /// Fails on a disk error, or while the files are open. Call it again.
    pub fn discard(&self, group: GroupId) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.host.close(group).await;
            self.remove(group, Disposal::Delete).await.map(|()| self.volume.set_discarded(group))
        })
    }

    /// Recovers a restored replica that has no log, before it starts. Returns whether a Raft replica starts as restored,
    /// and must [rejoin](Supervisor::rejoin).
    ///
    /// # Errors
    /// Fails if the replica cannot start yet.
    pub fn before_start<'a>(
        &'a self,
        assigned: Assigned,
        placement: &'a [ReplicaRecord],
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let group = assigned.group;
            if self.volume.is_forked(group) {
                return Err(Error::Busy("the forked replica is not deleted yet"));
            }
            if !self.volume.is_restored(group) {
                return Ok(false);
            }
            match assigned.kind {
                Replication::Raft => return Ok(true),
                Replication::None => self.report_loss(group),
                Replication::Mst | Replication::Eventual => self.copy_divergent(assigned, placement).await?,
            }
            self.volume.set_rejoined(group);
            Ok(false)
        })
    }

    /// Replaces a restored `mst` or `eventual` replica with a copy of another replica.
    async fn copy_divergent(
        &self,
        Assigned { group, replica, .. }: Assigned,
        placement: &[ReplicaRecord],
    ) -> Result<()> {
        let (volume, router) = (&self.volume, &self.mst_router);
        let others: Vec<_> =
            placement.iter().filter(|other| other.node.0 != self.links().me().0).copied().collect();
        let quorum = if R::uptime() < self.started + WAIT_FOR_ALL { others.len() } else { 1 };
        let open = || self.on_files(move |files| files.data(group, replica));
        match volume.salvage::<R>(router, (group, replica), open().await?, &others, quorum).await? {
            Salvage::Keep => self.report_loss(group),
            Salvage::Discard { heir } => {
                volume.set_renumbered(group);
                self.remove(group, Disposal::Delete).await?;
                // A replica that leaves the placement gets no copy.
                if others.len() < placement.len() {
                    volume.refill::<R>(router, (group, replica), open().await?, heir).await?;
                    if !planted(Bug::ForgetPromise) {
                        let table = RestoredTable::open::<R>(open().await?, group, replica).await?;
                        table.recall_promises::<R>(router, &others).await?;
                    }
                }
                tracing::info!(%group, "rebuilt a restored replica from another replica");
            }
        }
        Ok(())
    }

    pub(super) async fn remove(&self, group: GroupId, disposal: Disposal) -> Result<()> {
        // After a crash, the empty replica must not be mistaken for a complete one.
        let volume = self.volume.clone();
        R::blocking(move || volume.save()).await?;
        self.on_files(move |files| files.remove(group, disposal)).await
    }

    /// Logs and records that a group continues from a restored data directory.
    pub(super) fn report_loss(&self, group: GroupId) {
        tracing::warn!(%group, "the group continues from a restored data directory: acknowledged writes may be lost");
        self.volume.set_lost(group);
    }
}
