//! A planned leadership transfer that clients do not notice. `shard/handover.rs` has its rules.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use odgm_shard_protocol::object::{NodeId, ReplicaId};
use odgm_transport::link::{PeerId, RpcError};
use odgm_transport::timer::BoxFuture;

use super::messages::Message;
use super::reach::Unconnected;
use super::round_trips::await_requests;
use crate::cluster::ReplicaRecord;
use crate::planted::{Bug, planted};
use crate::replication::raft::RaftShard;
use crate::replication::{Role, ShardState};
use crate::runtime::Runtime;
use crate::shard::{DRAIN, Departure, ObjectShard};
use crate::{Error, Result};

/// Why the replica of a stopping node refuses to stand by. It ends the error of a [`transfer`] without another candidate.
pub const STOPPING: &str = "the target is stopping";
/// Interval at which the candidates are asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long they are asked, in addition to the time in which they may still be draining after a transfer.
const RETRY_FOR: Duration = Duration::from_millis(400);

/// Returns the voters that could take over from a leader now, the one with the least lag first.
pub fn successors<R: Runtime>(raft: &RaftShard<R>) -> Vec<ReplicaRecord> {
    let (voters, mut others) = (raft.status().borrow().voters.clone(), raft.progress());
    others.sort_by_key(|other| other.lag);
    let is_healthy = |node: NodeId| {
        raft.router.links().epoch_of(PeerId(node.0)).is_some() && !raft.router.elections().is_stalled(node.0)
    };
    let caught_up = others.iter().filter(|other| other.has_caught_up());
    let ready = caught_up
        .filter_map(|other| voters.iter().find(|(voter, node)| *voter == other.replica && is_healthy(*node)));
    ready.map(|&(replica, node)| ReplicaRecord { replica, node }).collect()
}

/// Like [`RaftShard::transfer_leader_to_any`], and passes the requests of `object` to the successor. The transfer
/// starts at once, and continues if the future is dropped.
///
/// # Errors
/// As for [`RaftShard::transfer_leader_to_any`].
pub fn transfer<R: Runtime>(
    raft: Arc<RaftShard<R>>,
    object: Option<Arc<ObjectShard<R>>>,
    candidates: Vec<ReplicaId>,
) -> BoxFuture<'static, Result<ReplicaId>> {
    let task = R::spawn(async move {
        match object.filter(|object| object.answers()) {
            Some(object) => find_successor(&raft, &object, candidates).await,
            None => raft.transfer_leader_to_any(&candidates).await,
        }
    });
    Box::pin(async move { task.await.map_err(|error| Error::Unavailable(error.to_string()))? })
}

async fn find_successor<R: Runtime>(
    raft: &RaftShard<R>,
    object: &Arc<ObjectShard<R>>,
    mut candidates: Vec<ReplicaId>,
) -> Result<ReplicaId> {
    let (group, links, until) = (raft.group(), raft.router.links(), R::uptime() + DRAIN + RETRY_FOR);
    loop {
        let status = raft.status().borrow().clone();
        if status.role != Role::Serving {
            return raft.transfer_leader_to_any(&candidates).await;
        }
        let mut ready = successors(raft);
        ready.retain(|ready| candidates.contains(&ready.replica));
        let with_reach = async |it: ReplicaRecord| {
            (it, Unconnected::to::<R>(PeerId(it.node.0), object.session(), links).await)
        };
        let mut ready = join_all(ready.into_iter().map(with_reach)).await;
        ready.sort_by_key(|(_, unconnected)| unconnected.count());
        for (successor, unconnected) in ready {
            let Some(departure) = object.depart() else { break };
            match links.ask(PeerId(successor.node.0), &Message::StandBy { group, term: departure.term }).await
            {
                Ok(_) => {
                    unconnected.warn(&object.name());
                    return hand_over(raft, object, departure, successor).await;
                }
                // With a node of an earlier version, requests fail as they do during an election.
                Err(RpcError::Unsupported) => return raft.transfer_leader_to_any(&[successor.replica]).await,
                Err(RpcError::Rejected(reason)) if reason == STOPPING => {
                    candidates.retain(|candidate| *candidate != successor.replica);
                    if candidates.is_empty() {
                        return Err(Error::Unavailable(format!(
                            "leadership was not transferred: {STOPPING}"
                        )));
                    }
                }
                Err(_) => {}
            }
        }
        let is_connected = |(voter, node): &(ReplicaId, NodeId)| {
            candidates.contains(voter) && links.epoch_of(PeerId(node.0)).is_some()
        };
        if R::uptime() >= until || !status.voters.iter().any(is_connected) {
            let reason = "leadership was not transferred: the target is unreachable or has not caught up";
            return Err(Error::Unavailable(reason.to_owned()));
        }
        R::sleep(RETRY_INTERVAL).await;
    }
}

async fn hand_over<R: Runtime>(
    raft: &RaftShard<R>,
    object: &ObjectShard<R>,
    departure: Departure<R>,
    successor: ReplicaRecord,
) -> Result<ReplicaId> {
    let (group, term, links) = (raft.group(), departure.term, raft.router.links());
    // Every node, peer and router sends to the successor by now. What they have sent to this replica alone must arrive first.
    let propagated = async {
        await_requests(object, links).await;
        object.store_delayed_samples().await;
    };
    // Closing is final, so the successor must first prove that it stores entries.
    join(raft.qualify(successor.replica), propagated).await.0?;
    let served = departure.try_close().await.or_else(|| planted(Bug::EmptyListAfterStop).then(Vec::new));
    let served = served
        .ok_or_else(|| Error::Unavailable("leadership transfer failed: the replica stopped".to_owned()))?;
    // Without a reply the successor may have the list too, so there is no way back.
    let is_confirmed =
        links.ask(PeerId(successor.node.0), &Message::Succeed { group, term, served }).await.is_ok();
    if !is_confirmed && planted(Bug::ReopenAfterHandover) {
        drop(departure);
        return raft.transfer_leader_to_any(&[successor.replica]).await;
    }
    let is_same_term = || raft.status().borrow().term == term;
    let silent =
        || Error::Unavailable("leadership transfer failed: the target stopped responding".to_owned());
    let leader = match is_confirmed && is_same_term() {
        // The error for a target that does not qualify says that nothing has changed, but this replica resigns.
        true => raft.transfer_leader_to_any(&[successor.replica]).await.map_err(|error| match error {
            Error::Unavailable(_) if is_same_term() => silent(),
            error => error,
        }),
        false => Err(silent()),
    };
    match leader {
        Ok(_) => departure.finish().await,
        Err(_) => {
            tracing::warn!(shard = object.name(), "plain puts are lost until the shard has a new leader");
            raft.resign(term, successor.replica).await;
        }
    }
    leader
}
