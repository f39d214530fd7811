//! Adds the disk and the replicas to the node's [status](crate::liveness), and passes the statuses of all nodes to the
//! replicas. Nothing here waits for the disk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join3, join5};
use odgm_shard_protocol::object::NodeId;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::timer::BoxFuture;

use super::condition::Condition;
use super::host::Assigned;
use super::probe::ROUND;
use super::supervisor::Supervisor;
use crate::cluster::Replication;
use crate::planted::{Bug, planted};
use crate::replication::Role;
use crate::runtime::{Runtime, until_next_second};

impl<R: Runtime> Supervisor<R> {
    /// Probes the disk, reports to the other nodes and hands partitions over to them. Never completes.
    pub fn watch_disks(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let liveness = &self.mst_router.liveness;
            let rounds = liveness.run::<R>(|| self.round(), || self.mst_router.has_replicas());
            let rounds = join3(rounds, liveness.report_stalls::<R>(), liveness.follow_stalls::<R>());
            let (refills, memory_ids) = (self.complete_refills(), self.agree_on_memory_ids());
            join5(rounds, self.follow_nodes(), self.hand_over_divergent(), refills, memory_ids).await;
        })
    }

    /// Returns how long the local disk has been unresponsive, if it counts as stalled.
    pub fn disk_hangs(&self) -> Option<Duration> {
        self.probe.lock().unpoisoned().hangs()
    }

    /// Returns the connected nodes whose disks are stalled.
    pub fn stalled(&self) -> BTreeSet<NodeId> {
        self.mst_router.liveness.statuses().stalled()
    }

    fn probe(self: &Arc<Self>) {
        let (this, writing) = (Arc::downgrade(self), self.on_files(|files| files.probe()));
        drop(R::spawn(async move {
            // A disk that fails a write is still responsive. The storage layers report write failures.
            let _ = writing.await;
            this.upgrade().inspect(|this| this.probe.lock().unpoisoned().end_write());
        }));
    }

    /// Returns the time until the next round.
    fn round(self: &Arc<Self>) -> Duration {
        if self.probe.lock().unpoisoned().begin_round() {
            self.probe();
        }
        let stalled = self.disk_hangs().is_some() && !planted(Bug::IgnoreHungDisk);
        let has_stopped = |&Assigned { group, kind, .. }: &Assigned| {
            matches!(kind, Replication::Mst | Replication::Eventual)
                && self.status(group).is_none_or(|status| status.role == Role::Stopped)
                && self.condition(group) != Condition::Sound
        };
        let stopped =
            self.host.assigned().into_iter().filter(has_stopped).map(|assigned| assigned.group).collect();
        self.mst_router.liveness.update(|own| {
            own.stopped = stopped;
            if std::mem::replace(&mut own.stalled, stalled) != stalled {
                // The log of an embedding program may be on the same disk.
                drop(R::spawn(R::blocking(move || match stalled {
                    true => tracing::error!("the disk is not responding: a probe write has not completed"),
                    false => tracing::info!("the disk is responding again"),
                })));
            }
        });
        if self.host.is_resting() { until_next_second::<R>() } else { ROUND }
    }

    async fn follow_nodes(&self) {
        let liveness = &self.mst_router.liveness;
        let mut changes = liveness.statuses.subscribe();
        let mut peers = self.links().watch();
        let mut tenures: Vec<(_, _, [_; 2])> = Vec::new();
        loop {
            tokio::select! {
                biased;
                _ = peers.changed() => liveness.announce(),
                _ = changes.changed() => {}
            }
            let statuses = liveness.statuses();
            self.raft_router.set_stalled(statuses.stalled());
            let current = statuses.valid().map(|(node, it)| (node, it.leaving, [&it.holding, &it.refilling]));
            let known =
                tenures.iter().map(|(node, leaves, [held, refilling])| (*node, *leaves, [held, refilling]));
            let is_same = current.clone().eq(known);
            if self.mst_router.withdraw(statuses.withdrawn()) || !is_same {
                tenures =
                    current.map(|(node, leaves, groups)| (node, leaves, groups.map(Clone::clone))).collect();
                self.update_roles();
            }
        }
    }

    pub(super) fn update_roles(&self) {
        let replicas = self.host.running().into_iter().filter_map(|group| self.host.mst(group));
        replicas.for_each(|mst| mst.update_role());
    }
}
