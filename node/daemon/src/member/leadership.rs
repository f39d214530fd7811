//! Transfers the leadership of Raft groups to other nodes, and campaigns immediately when a leader is gone.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use odgm_shard_protocol::object::{NodeId, ReplicaId};
use odgm_shard_server::replication::raft::RaftShard;
use odgm_shard_server::replication::{Role, ShardState};
use odgm_shard_server::runtime::CoreRuntime;
use odgm_shard_server::supervision::{self, Supervisor};
use tokio::task::JoinSet;

use crate::member::Member;
use crate::peers::messages::NodeRequest;

/// How long a stopping node waits for leadership transfers. If the other nodes take longer or are also
/// stopping, they elect a leader without it.
const LONGEST_TRANSFER: Duration = Duration::from_secs(3);

/// Transfers the leadership of a group, with its requests, to one of the candidates.
pub(crate) async fn transfer(
    member: &Member,
    raft: &RaftShard<CoreRuntime>,
    candidates: &[ReplicaId],
) -> odgm_shard_server::Result<ReplicaId> {
    let object = member.shards.get(raft.group()).map(|running| running.object.clone());
    let raft = member.raft(raft.group()).ok_or(odgm_shard_server::Error::NotLeader { serving: None })?;
    supervision::transfer(raft, object, candidates.to_vec()).await
}

/// Stores the captured samples that `every` delays, in the partitions that this node serves.
pub(crate) async fn store_delayed_samples(member: &Member) {
    join_all(member.shards.all().iter().map(|(_, running)| running.object.store_delayed_samples())).await;
}

/// Hands over all partitions that this node serves or has agreed to serve, where another replica can take over.
pub(crate) async fn transfer_all_leadership(member: &Arc<Member>, supervisor: &Supervisor<CoreRuntime>) {
    let began = member.now();
    let records = member.records();
    if records.collections.values().flat_map(|it| &it.record.capture).any(|capture| capture.every.is_some()) {
        // If all nodes stop, this may be the last moment with a majority, also for the partitions of the others.
        let peers = member.links.peers().into_keys();
        let others = join_all(peers.map(|peer| member.links.ask(peer, &NodeRequest::StoreDelayedSamples)));
        join(store_delayed_samples(member), others).await;
    }
    join(supervisor.await_peers(), supervisor.await_refills()).await;
    let shards = member.shards.all();
    let retired = join_all(shards.iter().map(|(_, running)| running.object.retire()));
    let _ = tokio::time::timeout(LONGEST_TRANSFER, retired).await;

    let mut tasks = JoinSet::new();
    for raft in shards.into_iter().filter_map(|(_, running)| running.replica.raft.clone()) {
        let member = member.clone();
        tasks.spawn(async move {
            // A leader that was just elected does not know yet which replicas have caught up.
            let voters = raft.status().borrow().voters.clone();
            let others = voters.into_iter().filter(|(_, node)| is_connected(&member, *node));
            transfer_to_any(&member, &raft, others.map(|(replica, _)| replica).collect()).await
        });
    }
    if let Some(raft) = member.system().map(|system| system.raft.clone()) {
        let member = member.clone();
        tasks.spawn(async move { transfer_leadership(&member, &raft, |_| true).await });
    }
    let transferred = async { while tasks.join_next().await.is_some() {} };
    if tokio::time::timeout(LONGEST_TRANSFER, join(transferred, supervisor.leave())).await.is_err() {
        tracing::info!("timed out waiting for leadership transfers; some groups have no new leader yet");
    }
    supervisor.exchange_with_remaining(member.now() - began).await;
}

/// Transfers leadership to a responsive, caught-up replica on a node accepted by `may_lead`. Returns whether
/// such a replica is now the leader.
pub(crate) async fn transfer_leadership(
    member: &Member,
    raft: &RaftShard<CoreRuntime>,
    may_lead: impl Fn(&NodeId) -> bool,
) -> bool {
    let ready = supervision::successors(raft).into_iter().filter(|ready| may_lead(&ready.node));
    transfer_to_any(member, raft, ready.map(|ready| ready.replica).collect()).await
}

async fn transfer_to_any(member: &Member, raft: &RaftShard<CoreRuntime>, candidates: Vec<ReplicaId>) -> bool {
    if raft.status().borrow().role != Role::Serving || candidates.is_empty() {
        return false;
    }
    let transferred = transfer(member, raft, &candidates).await;
    // Nothing is wrong if the whole cluster stops.
    if let Err(error) = &transferred
        && !error.to_string().ends_with(supervision::STOPPING)
    {
        tracing::warn!(group = %raft.group(), %error, "failed to transfer leadership");
    }
    transferred.is_ok()
}

/// Skips the random part of the election timeout when the leader's node has disappeared from the cluster
/// session. Lease and pre-vote still apply.
pub(crate) async fn campaign_if_leader_is_gone(member: &Member, raft: &RaftShard<CoreRuntime>) {
    let status = raft.status().borrow().clone();
    let Some(serving) = status.serving else { return };
    let gone = serving != member.node && !is_connected(member, serving);
    if gone && let Err(error) = raft.campaign().await {
        tracing::debug!(group = %raft.group(), %error, "failed to start an early election");
    }
}

/// Returns whether another node is in the cluster session.
fn is_connected(member: &Member, node: NodeId) -> bool {
    member.links.peers().keys().any(|peer| peer.0 == node.0)
}
