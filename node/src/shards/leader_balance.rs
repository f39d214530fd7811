//! Gives the leadership of Raft groups back to the replicas that the records name first. Those are even over the nodes; but
//! after a start, or the loss of a node, any replica may be elected, and one node could lead everything.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use odgm_shard::cluster::{ClusterMap, ReplicaRecord};
use odgm_shard::object::{GroupId, NodeId, ReplicaId};
use odgm_shard::replication::raft::RaftShard;
use odgm_shard::replication::{DiskReport, Role, ShardState};
use odgm_shard::runtime::CoreRuntime;
use odgm_transport::link::PeerId;

use crate::context::NodeContext;

/// How often the groups are looked at.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// For how long a node must have been ready before it leads again: others may be restarted next.
const SETTLED: Duration = Duration::from_secs(20);
/// Between two transfers: each group pauses for a moment.
const PAUSE: Duration = Duration::from_millis(50);
/// A node that loses a group again within this time has trouble, and gets it back later each time.
const TROUBLE: Duration = Duration::from_secs(3600);

/// A group that this node led in place of another one.
#[derive(Debug, Default, Clone, Copy)]
struct Deputy {
    /// Since when this node leads it, by the node's clock; `None` while it does not.
    since: Option<Duration>,
    /// How often leadership was given back lately, and when last.
    returns: u32,
    returned: Duration,
}

impl Deputy {
    /// Notes whether this node leads the group; `true` when leadership is to go back now.
    fn is_due(&mut self, leads: bool, now: Duration) -> bool {
        self.since = leads.then(|| self.since.unwrap_or(now));
        if now.saturating_sub(self.returned) > TROUBLE {
            self.returns = 0;
        }
        let wait = SETTLED * 2u32.saturating_pow(self.returns);
        self.since.is_some_and(|since| now.saturating_sub(since) >= wait)
    }

    fn note_return(&mut self, now: Duration) {
        (self.since, self.returned, self.returns) = (None, now, self.returns + 1);
    }
}

/// Follows the groups that this node leads until it stops.
pub(crate) async fn follow(context: Arc<NodeContext>) {
    let (mut ready_since, mut deputies) = (BTreeMap::new(), BTreeMap::<GroupId, Deputy>::new());
    while context.stop.run_until_cancelled(tokio::time::sleep(CHECK_INTERVAL)).await.is_some() {
        let map = context.records();
        note_ready(&context, &map, &mut ready_since);
        deputies.retain(|group, _| context.shards.get(*group).is_some());
        for (.., shard) in map.shards() {
            let Some(first) = shard.replicas.first().filter(|first| first.node != context.node) else {
                deputies.remove(&shard.group);
                continue;
            };
            let Some(raft) = context.raft(shard.group) else { continue };
            let (deputy, now) = (deputies.entry(shard.group).or_default(), context.now());
            let leads = raft.status().borrow().role == Role::Serving;
            let settled =
                ready_since.get(&first.node).is_some_and(|since| now.saturating_sub(*since) >= SETTLED);
            if deputy.is_due(leads, now) && settled && can_lead(&raft, first) {
                deputy.note_return(now);
                give_back(&raft, first.replica, &map.name_of(first.node)).await;
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

/// Notes since when each other node is ready to lead.
fn note_ready(context: &NodeContext, map: &ClusterMap, since: &mut BTreeMap<NodeId, Duration>) {
    let (now, present) = (context.now(), context.links.peers());
    let is_ready = |node: NodeId| {
        present.contains_key(&PeerId(node.0))
            && context.client_reach.is_ready(node)
            && context.low_disks.report(node, now) == DiskReport::default()
            && map.nodes.get(&node).is_some_and(|known| !known.record.drained)
    };
    since.retain(|node, _| is_ready(*node));
    for node in map.nodes.keys().copied().filter(|node| is_ready(*node)) {
        since.entry(node).or_insert(now);
    }
}

/// Whether a replica has a vote and all entries but the last ones, and no change of the members is under way.
fn can_lead(raft: &RaftShard<CoreRuntime>, to: &ReplicaRecord) -> bool {
    let status = raft.status().borrow().clone();
    let votes = status.voters.contains(&(to.replica, to.node)) && status.learners.is_empty();
    votes && raft.progress().iter().any(|other| other.replica == to.replica && other.has_caught_up())
}

async fn give_back(raft: &RaftShard<CoreRuntime>, to: ReplicaId, node: &str) {
    match raft.transfer_leader(to).await {
        Ok(()) => tracing::info!(group = %raft.group(), node, "another node leads again"),
        Err(error) => tracing::warn!(group = %raft.group(), node, %error, "leadership was not given back"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn second(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn leadership_goes_back_after_a_while_and_later_each_time_it_comes_again() {
        let mut deputy = Deputy::default();
        assert!(!deputy.is_due(true, second(100)) && !deputy.is_due(true, second(119)));
        assert!(deputy.is_due(true, second(120)));
        deputy.note_return(second(120));
        assert!(!deputy.is_due(false, second(121)) && !deputy.is_due(true, second(122)));
        assert!(!deputy.is_due(true, second(161)) && deputy.is_due(true, second(162)));
        // A node that was not there for a while had one reason, not a hundred.
        deputy.note_return(second(162));
        assert!(!deputy.is_due(true, second(4000)) && deputy.is_due(true, second(4020)));
    }

    #[test]
    fn a_leader_that_another_one_followed_begins_to_wait_anew() {
        let mut deputy = Deputy::default();
        assert!(!deputy.is_due(true, second(0)) && !deputy.is_due(false, second(10)));
        assert!(!deputy.is_due(true, second(20)) && !deputy.is_due(true, second(39)));
        assert!(deputy.is_due(true, second(40)));
    }
}
