//! Changes the members of a Raft group, one step at a time, as [`next_step_with_learners`] decides.

use std::collections::BTreeSet;

use odgm_shard_protocol::object::{NodeId, ReplicaId};
use odgm_transport::link::PeerId;
use odgm_transport::timer::BoxFuture;

use crate::Result;
use crate::cluster::ReplicaRecord;
use crate::cluster::membership::{MembershipStep, next_step_with_learners};
use crate::cluster::votes::can_take_over;
use crate::replication::ShardState;
use crate::replication::raft::RaftShard;
use crate::runtime::Runtime;

/// Performs the next step on the leader of a group that should consist of `members`, of which `voting` vote.
/// Returns `true` if it does already.
///
/// # Errors
/// As for [`RaftShard::change_membership`].
pub fn reconfigure<'a, R: Runtime>(
    raft: &'a RaftShard<R>,
    members: &'a [ReplicaRecord],
    voting: &'a [ReplicaRecord],
) -> BoxFuture<'a, Result<bool>> {
    Box::pin(async move {
        let (group, status) = (raft.group(), raft.status().borrow().clone());
        let (voters, learners) = (records(&status.voters), records(&status.learners));
        match next_step_with_learners((members, voting), &voters, &learners) {
            None => return Ok(true),
            Some(MembershipStep::AddLearner(replica)) => {
                tracing::info!(%group, replica = %replica.replica, node = %replica.node, "adding a replica");
                raft.add_learner(replica.replica, replica.node).await?;
            }
            Some(MembershipStep::Voters(next)) => {
                let present: BTreeSet<_> = voters.into_iter().collect();
                if !can_take_over(&present, &next, |voter| is_ready(raft, voter)) {
                    return Ok(false);
                }
                let add: BTreeSet<_> = next.difference(&present).map(|voter| voter.replica).collect();
                let remove: BTreeSet<_> = present.difference(&next).map(|voter| voter.replica).collect();
                tracing::info!(%group, ?add, ?remove, "changing the voters");
                if members.iter().any(|member| remove.contains(&member.replica))
                    && !remove.contains(&raft.replica())
                {
                    raft.set_voters(next.iter().map(|voter| voter.replica).collect()).await?;
                } else {
                    raft.change_membership(add, remove).await?;
                }
            }
            Some(MembershipStep::RemoveLearner(replica)) => {
                tracing::info!(%group, replica = %replica.replica, "removing a replica");
                raft.remove_learner(replica.replica).await?;
            }
        }
        Ok(false)
    })
}

fn is_ready<R: Runtime>(leader: &RaftShard<R>, voter: &ReplicaRecord) -> bool {
    let has_caught_up =
        leader.progress().iter().any(|other| other.replica == voter.replica && other.has_caught_up());
    voter.replica == leader.replica()
        || (has_caught_up && leader.router.links().epoch_of(PeerId(voter.node.0)).is_some())
}

fn records(members: &[(ReplicaId, NodeId)]) -> Vec<ReplicaRecord> {
    members.iter().map(|(replica, node)| ReplicaRecord { replica: *replica, node: *node }).collect()
}
