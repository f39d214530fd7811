//! The hand-over between `mst` or `eventual` replicas. `replication/mst/role.rs` decides when it is due, and it passes
//! on the requests as a [transfer of leadership](super::transfer()) does.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_transport::link::{Links, PeerId, RpcError};
use odgm_transport::timer::BoxFuture;

use super::messages::Message;
use super::reach::{SETTLED, Unconnected};
use super::round_trips::await_requests;
use super::supervisor::Supervisor;
use crate::cluster::ReplicaRecord;
use crate::planted::{Bug, planted};
use crate::replication::mst::MstShard;
use crate::replication::{Role, ShardState};
use crate::runtime::Runtime;
use crate::shard::ObjectShard;

/// Why a replica that serves refuses to stand by, once the clients of the asking replica reach it.
const SERVES: &str = "the target serves already";
/// Why a running replica refuses that does not expect the partition, or that clients cannot reach.
const NOT_NEXT: &str = "the target is not ready to serve";
/// How long a successor may take to catch up, or refuse as [`NOT_NEXT`]. After such refusals, the nodes probably disagree
/// for good about which of them is reachable.
const MAX_WAIT: Duration = Duration::from_secs(20);
/// The time to catch up if this node is stopping, drained or low on disk space.
const URGENT_EXCHANGE: Duration = Duration::from_millis(500);
/// How long a stopping node compares a replica with another.
const LAST_EXCHANGE: Duration = Duration::from_secs(3);
/// The same for a replica in memory, counted from the start of the stop.
pub(super) const LAST_EXCHANGE_IN_MEMORY: Duration = Duration::from_secs(20);
/// The intervals at which a successor is asked again.
const FIRST_RETRY: Duration = Duration::from_millis(20);
const LAST_RETRY: Duration = Duration::from_millis(200);
/// The least time between two reports of the held partitions, of which thousands may change at once.
const REPORT_INTERVAL: Duration = Duration::from_millis(20);

impl<R: Runtime> Supervisor<R> {
    /// Announces that the node is about to stop, and waits until no other replica can take over any of its `mst` and
    /// `eventual` partitions.
    pub async fn leave(&self) {
        self.mst_router.liveness.update(|own| own.leaving = true);
        self.update_roles();
        let mut held = self.mst_router.held.subscribe();
        let _ = held.wait_for(|held| held.values().all(Option::is_none)).await;
    }

    /// Gives the nodes that stay the writes of `mst` and `eventual` partitions that they lack. A replica in memory would
    /// take these with it. Warns of the partitions for which that fails. `spent` is the time that the stop has taken.
    pub fn exchange_with_remaining(&self, spent: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let groups = self.host.running().into_iter();
            let late = join_all(groups.map(|group| self.exchange_last(group, spent))).await;
            let names = |in_memory| {
                let late = late.iter().flatten().filter(|(is_volatile, _)| *is_volatile == in_memory);
                Some(Vec::from_iter(late.map(|(_, name)| name.as_str())).join(" "))
                    .filter(|it| !it.is_empty())
            };
            if let Some(shards) = names(false) {
                tracing::warn!(shards, "another replica may lack writes until this node returns");
            }
            if let Some(shards) = names(true) {
                tracing::warn!(
                    shards,
                    "another replica may lack objects in memory, which are lost if no other has them"
                );
            }
        })
    }

    /// If it takes too long, returns whether the replica is in memory, and its name.
    async fn exchange_last(&self, group: GroupId, spent: Duration) -> Option<(bool, String)> {
        let mst = self.host.mst(group)?;
        let in_memory = LAST_EXCHANGE_IN_MEMORY.saturating_sub(spent).max(LAST_EXCHANGE);
        let limit = if mst.is_volatile() { in_memory } else { LAST_EXCHANGE };
        let exchanges =
            Vec::from_iter(mst.others().into_iter().map(|other| self.exchange_if_staying(&mst, other)));
        R::timeout(limit, join_all(exchanges)).await.err()?;
        Some((mst.is_volatile(), self.host.object(group)?.name()))
    }

    async fn exchange_if_staying(&self, mst: &MstShard<R>, other: ReplicaRecord) {
        let is_leaving = || {
            self.mst_router.liveness.statuses().valid().any(|(id, status)| id == other.node && status.leaving)
        };
        while self.mst_router.sees(other.node) && !is_leaving() {
            if mst.exchange_with(other).await || !mst.is_volatile() {
                return;
            }
            R::sleep(LAST_RETRY).await;
        }
    }

    /// Reports the partitions that this node holds, and hands over those with a successor. Never completes.
    pub(super) async fn hand_over_divergent(&self) {
        let mut held = self.mst_router.held.subscribe();
        let (mut running, mut begun) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            let groups = held.borrow_and_update().clone();
            self.mst_router.liveness.update(|own| own.holding = groups.keys().copied().collect());
            for (group, _) in groups.into_iter().filter(|(_, successor)| successor.is_some()) {
                let Some((mst, object)) = self.host.mst(group).zip(self.host.object(group)) else {
                    // The replica is still starting.
                    held.mark_changed();
                    continue;
                };
                if begun.insert(group) {
                    let handing_over = hand_over(mst, object.clone(), self.mst_router.links().clone());
                    let task = R::spawn(handing_over.map(move |()| object.warn_of_shared_puts()));
                    running.push(async move { (group, task.await).0 });
                }
            }
            R::sleep(REPORT_INTERVAL).await;
            tokio::select! {
                biased;
                Some(group) = running.next() => {
                    begun.remove(&group);
                }
                _ = held.changed() => {}
            }
            while let Some(Some(group)) = running.next().now_or_never() {
                begun.remove(&group);
            }
        }
    }

    /// Returns why the divergent replica of a group does not stand by for one that reaches `nodes`.
    pub(super) fn refusal_to_succeed(&self, group: GroupId, nodes: &[NodeId]) -> Option<&'static str> {
        let (mst, router) = (self.host.mst(group)?, &self.mst_router);
        if router.is_draining(R::uptime()) || !self.host.reaches_all_clients() {
            return Some(NOT_NEXT);
        }
        if mst.status().borrow().role == Role::Serving {
            // After a split, its connections return one by one.
            return Some(if nodes.iter().all(|node| router.sees(*node)) { SERVES } else { NOT_NEXT });
        }
        (!mst.awaits_hand_over()).then_some(NOT_NEXT)
    }
}

/// Runs until the replica has no successor any more.
async fn hand_over<R: Runtime>(mst: Arc<MstShard<R>>, object: Arc<ObjectShard<R>>, links: Arc<Links>) {
    let (group, mut pause) = (mst.group(), FIRST_RETRY);
    let (mut ready, mut refused_since) = (None, None);
    while let Some(successor) = mst.successor() {
        if !(object.answers() || mst.is_yielding()) || planted(Bug::ResignAtOnce) {
            return mst.resign(None);
        }
        let peer = PeerId(successor.0);
        let nodes = links.peers().into_keys().map(|node| NodeId(node.0)).collect();
        let reply = links.ask(peer, &Message::Successor { group, nodes }).await;
        let mut is_due = || {
            let process = (peer, links.epoch_of(peer));
            let since = ready.filter(|(known, _)| *known == process).map_or_else(R::uptime, |it| it.1);
            (ready, refused_since) = (Some((process, since)), None);
            mst.is_handicapped() || R::uptime() >= since + SETTLED
        };
        match reply {
            Ok(_) => {
                if is_due()
                    && !mst.is_yielding()
                    && pass_partition(&mst, &object, &links, successor).await.is_some()
                {
                    return;
                }
            }
            // Both store the plain puts that reach both, so this one stops as soon as none reaches it alone.
            Err(RpcError::Rejected(reason)) if reason == SERVES => {
                let unconnected = Unconnected::to::<R>(peer, object.session(), &links).await;
                if unconnected.count() == 0 || is_due() {
                    await_requests(&object, &links).await;
                    if mst.successor() == Some(successor) {
                        unconnected.warn(&object.name());
                        return mst.resign(Some(successor));
                    }
                }
            }
            // While a replica yields, the other serves, so it needs no limit unless it has to go.
            Err(RpcError::Rejected(reason))
                if reason == NOT_NEXT && (!mst.is_yielding() || mst.is_handicapped()) =>
            {
                if R::uptime() >= *refused_since.get_or_insert_with(R::uptime) + MAX_WAIT {
                    warn_of_loss(&object);
                    return mst.resign(None);
                }
            }
            // The successor has not started yet, or will soon count as unreachable.
            Err(_) => {}
        }
        R::sleep(pause).await;
        pause = LAST_RETRY.min(2 * pause);
    }
}

/// Returns `None` if the replica keeps the partition.
async fn pass_partition<R: Runtime>(
    mst: &MstShard<R>,
    object: &Arc<ObjectShard<R>>,
    links: &Links,
    successor: NodeId,
) -> Option<()> {
    let successor = mst.others().into_iter().find(|other| other.node == successor)?;
    mst.fill(successor).await.ok()?;
    let (group, peer, began) = (mst.group(), PeerId(successor.node.0), R::uptime());
    // A successor that has been away would serve old values. It receives the later writes as they happen.
    let impatient = async {
        while R::uptime() < began + if mst.is_handicapped() { URGENT_EXCHANGE } else { MAX_WAIT } {
            R::sleep(LAST_RETRY).await;
        }
    };
    R::select2(mst.exchange_with(successor), impatient).await;
    let unconnected = Unconnected::to::<R>(peer, object.session(), links).await;

    let departure = object.depart().filter(|_| mst.successor() == Some(successor.node))?;
    links.ask(peer, &Message::StandBy { group, term: departure.term }).await.ok()?;
    await_requests(object, links).await;
    object.store_delayed_samples().await;
    // Closing is final, so a successor that has failed meanwhile must not cause it.
    links.ask(peer, &Message::Ping).await.ok()?;
    let served = departure.try_close().await?;
    unconnected.warn(&object.name());
    // The successor writes the captured samples that it has not seen stored, so it must have all writes first.
    mst.stop_writing();
    departure.flush().await;
    mst.await_delivery(successor).await;
    let is_confirmed =
        links.ask(peer, &Message::Succeed { group, term: departure.term, served }).await.is_ok();
    if !is_confirmed {
        warn_of_loss(object);
    }
    mst.resign(is_confirmed.then_some(successor.node));
    departure.end_term();
    Some(())
}

fn warn_of_loss<R: Runtime>(object: &ObjectShard<R>) {
    tracing::warn!(shard = object.name(), "the next replica did not take over; plain puts may be lost");
}
