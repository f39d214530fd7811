//! Refills an `mst` or `eventual` replica in memory after a restart.
//!
//! It copies the other replicas before it starts. If that is not enough, it starts as *refilling*, which its node's
//! status lists. It then serves only while no replica with all objects is reachable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use odgm_shard_protocol::object::{GroupId, NodeId, ReplicaId};
use odgm_storage::data::ApplicationDataStorage;
use odgm_transport::timer::BoxFuture;

use super::divergent::LAST_EXCHANGE_IN_MEMORY;
use super::host::Assigned;
use super::supervisor::Supervisor;
use crate::Result;
use crate::cluster::{ReplicaRecord, Replication};
use crate::liveness::Statuses;
use crate::replication::mst::RestoredTable;
use crate::runtime::Runtime;

/// How long after startup a replica waits for another one to copy from, and how often it asks.
const WAIT_FOR_ANY: Duration = Duration::from_secs(5);
const INTERVAL: Duration = Duration::from_millis(200);

/// The copies that a replica has completed.
#[derive(Debug, Default)]
struct Copies {
    sources: BTreeSet<ReplicaId>,
    /// Whether one of the sources was not refilling itself.
    has_full_source: bool,
}

impl Copies {
    fn add(&mut self, source: ReplicaId, is_full: bool) {
        self.sources.insert(source);
        self.has_full_source |= is_full;
    }

    /// If all replicas have restarted, each has everything once it has copied all others.
    fn suffice(&self, others: &[ReplicaRecord]) -> bool {
        self.has_full_source || others.iter().all(|other| self.sources.contains(&other.replica))
    }
}

impl<R: Runtime> Supervisor<R> {
    /// Fills an in-memory `mst` or `eventual` replica from the running ones before it restarts, so that it serves no
    /// empty partition and its node is not ready without the objects. If no copy completes, it starts anyway.
    pub fn refill_memory<'a>(
        &'a self,
        Assigned { group, replica, kind }: Assigned,
        placement: &'a [ReplicaRecord],
        data: Arc<dyn ApplicationDataStorage>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if !matches!(kind, Replication::Mst | Replication::Eventual) || placement.len() < 2 {
                return Ok(());
            }
            let (table, router) = (RestoredTable::open::<R>(data, group, replica).await?, &self.mst_router);
            let mut others = placement.to_vec();
            others.retain(|other| other.replica != replica);
            let (mut copies, mut failure) = (Copies::default(), None);
            loop {
                for other in others.iter().filter(|other| router.sees(other.node)) {
                    let was_full = self.is_full(other.node, group);
                    match table.copy_from::<R>(router, *other).await {
                        Ok(()) => copies.add(other.replica, was_full && self.is_full(other.node, group)),
                        Err(error) => failure = Some(error.to_string()),
                    }
                }
                if !copies.sources.is_empty() || R::uptime() >= self.started + WAIT_FOR_ANY {
                    break;
                }
                R::sleep(INTERVAL).await;
            }
            if !copies.suffice(&others) {
                router.liveness.update(|own| _ = own.refilling.insert(group));
            }
            others.retain(|other| copies.sources.contains(&other.replica));
            if others.is_empty() {
                tracing::warn!(%group, error = failure, "no other replica could be copied completely, so this in-memory replica may lack objects");
                return Ok(());
            }
            table.recall_promises::<R>(router, &others).await
        })
    }

    /// Waits, for a limited time, while another node still refills a replica that this one has in full.
    pub fn await_refills(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let (router, running) = (&self.mst_router, BTreeSet::from_iter(self.host.running()));
            let is_needed = || {
                let statuses = router.liveness.statuses();
                let staying = statuses.valid().filter(|(node, it)| router.sees(*node) && !it.leaving);
                let mut groups = staying.flat_map(|(_, status)| &status.refilling);
                groups.any(|group| running.contains(group) && self.is_full(self.me(), *group))
            };
            let until = R::uptime() + LAST_EXCHANGE_IN_MEMORY;
            while is_needed() && R::uptime() < until {
                R::sleep(INTERVAL).await;
            }
        })
    }

    /// Completes the replicas that have started as refilling. Never completes.
    pub(super) async fn complete_refills(&self) {
        let liveness = &self.mst_router.liveness;
        let own = |statuses: &Statuses| {
            let status = statuses.valid().find(|(node, _)| *node == self.me());
            status.map(|(_, status)| status.refilling.clone()).unwrap_or_default()
        };
        let (mut changes, mut copies) = (liveness.statuses.subscribe(), BTreeMap::new());
        loop {
            let _ = changes.wait_for(|statuses| !own(statuses).is_empty()).await;
            let assigned = BTreeSet::from_iter(self.host.assigned().into_iter().map(|it| it.group));
            liveness.update(|own| own.refilling.retain(|group| assigned.contains(group)));
            let groups = own(&liveness.statuses()).into_iter();
            copies = groups.map(|group| (group, copies.remove(&group).unwrap_or_default())).collect();
            join_all(copies.iter_mut().map(|(group, copies)| self.complete_refill(*group, copies))).await;
            R::sleep(INTERVAL).await;
        }
    }

    async fn complete_refill(&self, group: GroupId, copies: &mut Copies) {
        let Some(mst) = self.host.mst(group) else { return };
        let others = mst.others();
        for other in others.iter().filter(|other| self.mst_router.sees(other.node)) {
            let was_full = self.is_full(other.node, group);
            let is_useful = !copies.has_full_source && (was_full || !copies.sources.contains(&other.replica));
            if is_useful && mst.exchange_with(*other).await {
                copies.add(other.replica, was_full && self.is_full(other.node, group));
            }
        }
        if copies.suffice(&others) {
            *copies = Copies::default();
            self.mst_router.liveness.update(|own| _ = own.refilling.remove(&group));
        }
    }

    /// A replica is listed as refilling only just before it starts, so ask both before and after a copy.
    fn is_full(&self, node: NodeId, group: GroupId) -> bool {
        self.mst_router.liveness.statuses().is_refilling(node, group) == Some(false)
    }

    fn me(&self) -> NodeId {
        NodeId(self.links().me().0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_full_source_suffices_and_otherwise_only_all_sources() {
        let others = [2, 3].map(|id| ReplicaRecord { replica: ReplicaId(id), node: NodeId(id) });
        let suffice = |sources: &[(u64, bool)]| {
            let mut copies = Copies::default();
            sources.iter().for_each(|(id, is_full)| copies.add(ReplicaId(*id), *is_full));
            copies.suffice(&others)
        };
        assert!(!suffice(&[]) && !suffice(&[(2, false), (2, false)]));
        assert!(suffice(&[(2, true)]) && suffice(&[(2, false), (3, false)]));
    }
}
