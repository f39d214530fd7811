//! The hand-over between `mst` or `eventual` replicas. `replication/mst/role.rs` decides when it is due, and it passes
//! on the requests as a [transfer of leadership](super::transfer()) does.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use odgm_shard_protocol::object::GroupId;
use odgm_transport::link::{Links, PeerId, RpcError};

use super::messages::Message;
use super::round_trips::await_requests;
use super::supervisor::Supervisor;
use crate::planted::{Bug, planted};
use crate::replication::mst::MstShard;
use crate::replication::{Role, ShardState};
use crate::runtime::Runtime;
use crate::shard::{Departure, ObjectShard};

/// Why a replica that serves refuses to stand by.
const SERVES: &str = "the target serves already";
/// Why a running replica refuses that does not expect the partition, or that clients cannot reach.
const NOT_NEXT: &str = "the target is not ready to serve";
/// How long a replica keeps serving although its successor refuses as [`NOT_NEXT`]. The nodes then probably disagree
/// for good about which of them is reachable.
const PATIENCE: Duration = Duration::from_secs(20);
/// The intervals at which a successor is asked again.
const FIRST_RETRY: Duration = Duration::from_millis(20);
const LAST_RETRY: Duration = Duration::from_millis(500);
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

    /// Reports the partitions that this node holds, and hands over those with a successor. Never completes.
    pub(super) async fn hand_over_divergent(&self) {
        let mut held = self.mst_router.held.subscribe();
        let (mut running, mut begun) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            let groups = held.borrow_and_update().clone();
            self.mst_router.liveness.update(|own| own.holding = groups.keys().copied().collect());
            for (group, _) in groups.into_iter().filter(|(_, successor)| successor.is_some()) {
                if let (Some(mst), Some(object)) = (self.host.mst(group), self.host.object(group))
                    && begun.insert(group)
                {
                    let task = R::spawn(hand_over(mst, object, self.mst_router.links().clone()));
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

    /// Returns why the divergent replica of a group does not stand by.
    pub(super) fn refusal_to_succeed(&self, group: GroupId) -> Option<&'static str> {
        let mst = self.host.mst(group)?;
        if mst.status().borrow().role == Role::Serving {
            return Some(SERVES);
        }
        (!mst.awaits_hand_over() || !self.host.reaches_all_clients()).then_some(NOT_NEXT)
    }
}

/// Runs until the replica has no successor any more.
async fn hand_over<R: Runtime>(mst: Arc<MstShard<R>>, object: Arc<ObjectShard<R>>, links: Arc<Links>) {
    let (group, mut pause, mut refused_since) = (mst.group(), FIRST_RETRY, None);
    while let Some(successor) = mst.successor() {
        if !object.answers() || planted(Bug::ResignAtOnce) {
            return mst.resign();
        }
        if let Some(departure) = object.depart() {
            let peer = PeerId(successor.node.0);
            match links.ask(peer, &Message::StandBy { group, term: departure.term }).await {
                Ok(_) => return pass_requests(&mst, &object, &links, departure, peer).await,
                Err(RpcError::Rejected(reason)) if reason == SERVES => return mst.resign(),
                Err(RpcError::Rejected(reason)) if reason == NOT_NEXT => {
                    if R::uptime() >= *refused_since.get_or_insert_with(R::uptime) + PATIENCE {
                        warn_of_loss(&object);
                        return mst.resign();
                    }
                }
                // The successor has not started yet, or will soon count as unreachable.
                Err(_) => {}
            }
        }
        R::sleep(pause).await;
        pause = LAST_RETRY.min(2 * pause);
    }
}

async fn pass_requests<R: Runtime>(
    mst: &MstShard<R>,
    object: &ObjectShard<R>,
    links: &Links,
    departure: Departure<R>,
    successor: PeerId,
) {
    await_requests(object, links).await;
    // Closing is final, so a successor that has failed meanwhile must not cause it.
    if links.ask(successor, &Message::Ping).await.is_err() {
        return;
    }
    let Some(served) = departure.try_close().await else { return };
    let succeed = Message::Succeed { group: mst.group(), term: departure.term, served };
    if links.ask(successor, &succeed).await.is_err() {
        warn_of_loss(object);
    }
    mst.resign();
    departure.end_term();
}

fn warn_of_loss<R: Runtime>(object: &ObjectShard<R>) {
    tracing::warn!(shard = object.name(), "the next replica did not take over; plain puts may be lost");
}
