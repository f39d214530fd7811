//! Transfers the leadership of Raft groups to other nodes, and campaigns at once when a leader is gone.

use std::sync::Arc;
use std::time::Duration;

use odgm_shard::object::{NodeId, ReplicaId};
use odgm_shard::replication::raft::RaftShard;
use odgm_shard::replication::{Role, ShardState};
use odgm_shard::runtime::CoreRuntime;
use tokio::task::JoinSet;

use crate::context::NodeContext;

/// How long a node that stops waits for others to lead. They elect a leader without it when they take longer, or stop too.
const LONGEST_TRANSFER: Duration = Duration::from_secs(3);

/// Transfers the leadership of all groups that this node leads, as far as other replicas can take it.
pub(crate) async fn transfer_all_leadership(context: &NodeContext) {
    let mut rafts: Vec<Arc<RaftShard<CoreRuntime>>> =
        context.shards.all().into_iter().filter_map(|(_, running)| running.replica.raft.clone()).collect();
    rafts.extend(context.system().map(|system| system.raft.clone()));
    let mut tasks = JoinSet::new();
    for raft in rafts {
        tasks.spawn(async move { transfer_leadership(&raft, |_| true).await });
    }
    let transferred = async { while tasks.join_next().await.is_some() {} };
    if tokio::time::timeout(LONGEST_TRANSFER, transferred).await.is_err() {
        tracing::info!("not all groups have another leader yet, no longer waiting for them");
    }
}

/// Transfers leadership to the replica with the smallest lag, of those on nodes that may lead. Returns whether there is
/// one, and it was told.
pub(crate) async fn transfer_leadership(
    raft: &RaftShard<CoreRuntime>,
    may_lead: impl Fn(&NodeId) -> bool,
) -> bool {
    let status = raft.status().borrow().clone();
    if status.role != Role::Serving {
        return false;
    }
    let progress = raft.progress();
    let lag = |replica: ReplicaId| {
        progress.iter().find(|other| other.replica == replica).map_or(u64::MAX, |p| p.lag)
    };
    let others = status.voters.iter().filter(|(replica, node)| *replica != raft.replica() && may_lead(node));
    let Some(best) = others.map(|(replica, _)| *replica).min_by_key(|replica| lag(*replica)) else {
        return false;
    };
    let told = raft.transfer_leader(best).await;
    if let Err(error) = &told {
        tracing::warn!(group = %raft.group(), %error, "leadership could not be transferred");
    }
    told.is_ok()
}

/// When the leader's node has disappeared from the cluster's session, there is no need to wait for the random part of
/// the election timeout. Lease and pre-vote still apply.
pub(super) async fn campaign_if_leader_is_gone(context: &NodeContext, raft: &RaftShard<CoreRuntime>) {
    let status = raft.status().borrow().clone();
    let Some(serving) = status.serving else { return };
    let gone = serving != context.node && !context.links.peers().keys().any(|peer| peer.0 == serving.0);
    if gone && let Err(error) = raft.campaign().await {
        tracing::debug!(group = %raft.group(), %error, "no early election");
    }
}
