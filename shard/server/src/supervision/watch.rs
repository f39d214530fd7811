//! Drives the [`Vitals`](super::vitals::Vitals), and passes their result to the replicas. Nothing here waits for
//! the disk. Only a pause of the process causes a short wait for the network.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::NodeId;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::{Class, PeerId};
use odgm_transport::timer::BoxFuture;

use super::condition::Condition;
use super::host::Assigned;
use super::messages::{self, Message};
use super::supervisor::Supervisor;
use super::vitals::{ROUND, Report};
use crate::cluster::Replication;
use crate::planted::{Bug, planted};
use crate::replication::Role;
use crate::runtime::{Runtime, until_next_second};

impl<R: Runtime> Supervisor<R> {
    /// Probes the disk and reports to the other nodes. Never completes.
    pub fn watch_disks(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (mut was_stalled, mut peers) = (false, self.links().watch());
            loop {
                self.mst_router.beat::<R>(&mut peers).await;
                R::sleep(if self.host.is_resting() { until_next_second::<R>() } else { ROUND }).await;
                if self.vitals.lock().unpoisoned().begin_round(|node| self.links().epoch_of(PeerId(node.0))) {
                    self.probe();
                }
                let stalled = self.disk_hangs().is_some() && !planted(Bug::IgnoreHungDisk);
                self.report(stalled);
                // The log of an embedding program may be on the same disk.
                if std::mem::replace(&mut was_stalled, stalled) != stalled {
                    drop(R::spawn(R::blocking(move || match stalled {
                        true => {
                            tracing::error!("the disk is not responding: a probe write has not completed")
                        }
                        false => tracing::info!("the disk is responding again"),
                    })));
                }
            }
        })
    }

    /// Returns how long the local disk has been unresponsive, if it counts as stalled.
    pub fn disk_hangs(&self) -> Option<Duration> {
        self.vitals.lock().unpoisoned().hangs()
    }

    /// Returns the connected nodes whose disks are stalled.
    pub fn stalled(&self) -> BTreeSet<NodeId> {
        self.vitals.lock().unpoisoned().stalled()
    }

    fn probe(self: &Arc<Self>) {
        let (this, writing) = (Arc::downgrade(self), self.on_files(|files| files.probe()));
        drop(R::spawn(async move {
            // A disk that fails a write is still responsive. The storage layers report write failures.
            let _ = writing.await;
            this.upgrade().inspect(|this| this.vitals.lock().unpoisoned().end_write());
        }));
    }

    fn report(&self, stalled: bool) {
        let has_stopped = |&Assigned { group, kind, .. }: &Assigned| {
            matches!(kind, Replication::Mst | Replication::Eventual)
                && self.status(group).is_none_or(|status| status.role == Role::Stopped)
                && self.condition(group) != Condition::Sound
        };
        let stopped =
            self.host.assigned().into_iter().filter(has_stopped).map(|assigned| assigned.group).collect();
        let (report, links) = (Report { stalled, stopped }, self.links());
        let message = messages::encode(&Message::Vitals(report.clone()));
        for peer in links.peers().into_keys() {
            // An unreachable node receives the next report.
            let _ = links.send(peer, Class::Control, message.clone());
        }
        self.record(links.me(), links.epoch_of(links.me()).unwrap_or_default(), report);
    }

    pub(super) fn record(&self, node: PeerId, epoch: u64, report: Report) {
        let mut vitals = self.vitals.lock().unpoisoned();
        vitals.record(NodeId(node.0), epoch, report);
        self.raft_router.set_stalled(vitals.stalled());
        if self.mst_router.withdraw(vitals.withdrawn()) {
            self.host
                .running()
                .into_iter()
                .filter_map(|group| self.host.mst(group))
                .for_each(|mst| mst.update_role());
        }
    }
}
