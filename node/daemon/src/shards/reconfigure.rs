//! Changes the membership of each Raft group that this node leads to match the cluster records, one step at a
//! time. Transfers the leadership of groups that this node should not lead.

use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_shard_server::cluster::zones::system_voters;
use odgm_shard_server::cluster::{ClusterMap, ReplicaRecord};
use odgm_shard_server::replication::raft::RaftShard;
use odgm_shard_server::replication::{Role, ShardState, ShardStatus};
use odgm_shard_server::runtime::CoreRuntime;
use odgm_shard_server::supervision::reconfigure;
use odgm_transport::link::PeerId;
use tokio_util::sync::CancellationToken;

use crate::member::Member;
use crate::member::leadership;
use crate::member::system::SYSTEM_GROUP;

/// Retry interval while a group's membership differs from the records.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

fn wanted(map: &ClusterMap, group: GroupId) -> Vec<ReplicaRecord> {
    if group == SYSTEM_GROUP {
        return map.system_replicas();
    }
    let shard = map.placed().map(|placed| placed.shard).find(|shard| shard.group == group);
    shard.map_or_else(Vec::new, |shard| shard.replicas.clone())
}

/// Reconciles one group with the records until `stop` is cancelled.
pub(crate) async fn follow(
    member: Arc<Member>,
    group: GroupId,
    raft: Arc<RaftShard<CoreRuntime>>,
    stop: CancellationToken,
) {
    let Some(system) = member.system() else { return };
    let mut map = system.map();
    let mut peers = member.links.watch();
    let mut statuses = raft.status();
    loop {
        let status = statuses.borrow_and_update().clone();
        let mut settled = true;
        if status.role == Role::Serving {
            let present = map.borrow_and_update().clone();
            let wanted = wanted(&present, group);
            let peers_now = member.links.peers();
            let is_present = |node: &NodeId| *node == member.node || peers_now.contains_key(&PeerId(node.0));
            let is_drained = |node: &NodeId| present.nodes.get(node).is_some_and(|node| node.record.drained);
            let may_serve = |node: &NodeId| {
                !is_drained(node) && is_present(node) && wanted.iter().any(|replica| replica.node == *node)
            };
            let may_lead_here = wanted.is_empty() || may_serve(&member.node);
            settled = may_lead_here;
            if may_lead_here || !leadership::transfer_leadership(&member, &raft, may_serve).await {
                let voters: Vec<NodeId> = status.voters.iter().map(|(_, node)| *node).collect();
                let voting = match group {
                    SYSTEM_GROUP => system_voters(&present, member.node, &voters, is_present),
                    _ => wanted.clone(),
                };
                match reconfigure(&raft, &wanted, &voting).await {
                    Ok(complete) => settled &= complete,
                    Err(error) => {
                        settled = false;
                        tracing::warn!(%group, %error, "failed to change group membership; retrying");
                    }
                }
            }
        }
        let differs = |next: &ShardStatus| {
            next.role != status.role || next.voters != status.voters || next.learners != status.learners
        };
        let status_changed = async { statuses.wait_for(differs).await.map(drop) };
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(RETRY_INTERVAL), if !settled => {}
            // A node may have thousands of groups, so settled groups wait for a change instead of polling.
            changed = map.changed() => if changed.is_err() { return },
            changed = status_changed => if changed.is_err() { return },
            changed = peers.changed() => {
                if changed.is_err() { return }
                leadership::campaign_if_leader_is_gone(&member, &raft).await;
            }
        }
    }
}
