//! Fills an `mst` or `eventual` replica that starts empty.
//!
//! One in memory copies the others before it restarts. If that is not enough, it starts as *refilling*, as does one
//! that was added to its group. It then serves only while no full replica is reachable.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_storage::data::ApplicationDataStorage;
use odgm_transport::timer::BoxFuture;

use super::divergent::LAST_EXCHANGE_IN_MEMORY;
use super::host::Assigned;
use super::supervisor::Supervisor;
use crate::Result;
use crate::cluster::{ReplicaRecord, Replication};
use crate::liveness::Statuses;
use crate::replication::mst::{Copies, MstTable, RestoredTable};
use crate::runtime::Runtime;

/// How long after startup a replica waits for another one to copy from, and how often it asks.
const WAIT_FOR_ANY: Duration = Duration::from_secs(5);
const INTERVAL: Duration = Duration::from_millis(200);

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
                if others.iter().any(|other| copies.has(other)) || R::uptime() >= self.started + WAIT_FOR_ANY
                {
                    break;
                }
                R::sleep(INTERVAL).await;
            }
            if !copies.suffice(&others) {
                router.liveness.update(|own| _ = own.refilling.insert(group));
            }
            others.retain(|other| copies.has(other));
            if others.is_empty() {
                tracing::warn!(%group, error = failure, "no other replica could be copied completely, so this in-memory replica may lack objects");
                return Ok(());
            }
            table.recall_promises::<R>(router, &others).await
        })
    }

    /// Lists an `mst` or `eventual` replica that was added to its group as refilling, unless it was filled before this start.
    ///
    /// # Errors
    /// Fails if the data layer fails.
    pub fn before_added_replica(
        &self,
        Assigned { group, replica, .. }: Assigned,
        data: Arc<dyn ApplicationDataStorage>,
    ) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            if !R::blocking(move || MstTable::is_filled(data.view().as_ref(), replica)).await? {
                self.mst_router.liveness.update(|own| _ = own.refilling.insert(group));
            }
            Ok(())
        })
    }

    /// Waits, for a limited time, while another node still refills a replica in memory that this one has in full.
    pub fn await_refills(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let router = &self.mst_router;
            let is_volatile = |group| self.host.mst(group).is_some_and(|mst| mst.is_volatile());
            let is_needed = || {
                let statuses = router.liveness.statuses();
                let staying = statuses.valid().filter(|(node, it)| router.sees(*node) && !it.leaving);
                let mut groups = staying.flat_map(|(_, status)| &status.refilling);
                groups.any(|group| is_volatile(*group) && self.is_full(self.me(), *group))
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
        let mut changes = liveness.statuses.subscribe();
        loop {
            let _ = changes.wait_for(|statuses| !own(statuses).is_empty()).await;
            let assigned = BTreeSet::from_iter(self.host.assigned().into_iter().map(|it| it.group));
            let mut ended = own(&liveness.statuses());
            ended.retain(|group| {
                !assigned.contains(group) || self.host.mst(*group).is_some_and(|mst| mst.complete_refill())
            });
            liveness.update(|own| own.refilling.retain(|group| !ended.contains(group)));
            R::sleep(INTERVAL).await;
        }
    }

    /// A replica is listed as refilling only just before it starts, so ask both before and after a copy.
    fn is_full(&self, node: NodeId, group: GroupId) -> bool {
        self.mst_router.liveness.statuses().is_refilling(node, group) == Some(false)
    }

    pub(super) fn me(&self) -> NodeId {
        NodeId(self.links().me().0)
    }
}
