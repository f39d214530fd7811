//! Returns the leadership of each Raft group to the replica that the records list first. Those replicas are
//! spread evenly over the nodes. After startup or the loss of a node, any replica may be elected, so one node
//! could otherwise lead every group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use odgm_shard_protocol::object::{GroupId, NodeId, ReplicaId};
use odgm_shard_server::cluster::{ClusterMap, ReplicaRecord};
use odgm_shard_server::replication::raft::RaftShard;
use odgm_shard_server::replication::{DiskReport, Role, ShardState};
use odgm_shard_server::runtime::CoreRuntime;
use odgm_transport::link::PeerId;
use odgm_transport::uptime;

use crate::member::Member;
use crate::member::leadership;

/// Interval between checks of the groups.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node must have been ready before it regains leadership, since other nodes may be restarted
/// next.
const SETTLED: Duration = Duration::from_secs(20);
/// Delay between transfers, each of which briefly pauses its group.
const PAUSE: Duration = Duration::from_millis(50);
/// A node that loses a group again within this window is flapping, and regains leadership after a longer
/// delay each time.
const FLAP_WINDOW: Duration = Duration::from_secs(3600);

/// A group that this node has led in place of the preferred node.
#[derive(Debug, Default, Clone, Copy)]
struct Deputy {
    /// The uptime at which this node became the leader; `None` while it is not the leader.
    since: Option<Duration>,
    /// The number of recent leadership returns, and the time of the last one.
    returns: u32,
    returned: Duration,
}

impl Deputy {
    /// Records whether this node is the leader. Returns `true` if leadership should be returned now.
    fn is_due(&mut self, leads: bool, now: Duration) -> bool {
        self.since = leads.then(|| self.since.unwrap_or(now));
        if now.saturating_sub(self.returned) > FLAP_WINDOW {
            self.returns = 0;
        }
        let wait = SETTLED * 2u32.saturating_pow(self.returns);
        self.since.is_some_and(|since| now.saturating_sub(since) >= wait)
    }

    fn note_return(&mut self, now: Duration) {
        (self.since, self.returned, self.returns) = (None, now, self.returns + 1);
    }
}

/// Rebalances the groups that this node leads until the node stops.
pub(crate) async fn follow(member: Arc<Member>) {
    let (mut ready_since, mut deputies) = (BTreeMap::new(), BTreeMap::<GroupId, Deputy>::new());
    while member.stop.run_until_cancelled(uptime::pause(CHECK_INTERVAL)).await.is_some() {
        let map = member.records();
        note_ready(&member, &map, &mut ready_since);
        deputies.retain(|group, _| member.shards.get(*group).is_some());
        for (.., shard) in map.shards() {
            let Some(first) = shard.replicas.first().filter(|first| first.node != member.node) else {
                deputies.remove(&shard.group);
                continue;
            };
            let Some(raft) = member.raft(shard.group) else { continue };
            let (deputy, now) = (deputies.entry(shard.group).or_default(), member.now());
            let leads = raft.status().borrow().role == Role::Serving;
            let settled =
                ready_since.get(&first.node).is_some_and(|since| now.saturating_sub(*since) >= SETTLED);
            if deputy.is_due(leads, now) && settled && can_lead(&raft, first) {
                deputy.note_return(now);
                give_back(&member, &raft, first.replica, &map.name_of(first.node)).await;
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

/// Records when each other node became ready to lead.
fn note_ready(member: &Member, map: &ClusterMap, since: &mut BTreeMap<NodeId, Duration>) {
    let present = member.links.peers();
    let reports = member.liveness.statuses();
    let is_ready = |node: NodeId| {
        present.contains_key(&PeerId(node.0))
            && reports.ready(node) == Some(true)
            && DiskReport::of(node, &reports) == DiskReport::default()
            && map.nodes.get(&node).is_some_and(|known| !known.record.drained)
    };
    since.retain(|node, _| is_ready(*node));
    for node in map.nodes.keys().copied().filter(|node| is_ready(*node)) {
        since.entry(node).or_insert_with(|| member.now());
    }
}

/// Whether a replica is a voter and has caught up, and no membership change is in progress.
fn can_lead(raft: &RaftShard<CoreRuntime>, to: &ReplicaRecord) -> bool {
    let status = raft.status().borrow().clone();
    let votes = status.voters.contains(&(to.replica, to.node)) && status.learners.is_empty();
    votes && raft.progress().iter().any(|other| other.replica == to.replica && other.has_caught_up())
}

async fn give_back(member: &Member, raft: &RaftShard<CoreRuntime>, to: ReplicaId, node: &str) {
    match leadership::transfer(member, raft, &[to]).await {
        Ok(_) => tracing::info!(group = %raft.group(), node, "returned leadership to the preferred node"),
        Err(error) => {
            tracing::warn!(group = %raft.group(), node, %error, "failed to return leadership to the preferred node")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn second(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn leadership_is_transferred_back_after_an_increasing_delay() {
        let mut deputy = Deputy::default();
        assert!(!deputy.is_due(true, second(100)) && !deputy.is_due(true, second(119)));
        assert!(deputy.is_due(true, second(120)));
        deputy.note_return(second(120));
        assert!(!deputy.is_due(false, second(121)) && !deputy.is_due(true, second(122)));
        assert!(!deputy.is_due(true, second(161)) && deputy.is_due(true, second(162)));
        // A long absence counts as one failure, not as many.
        deputy.note_return(second(162));
        assert!(!deputy.is_due(true, second(4000)) && deputy.is_due(true, second(4020)));
    }

    #[test]
    fn leader_change_restarts_the_delay() {
        let mut deputy = Deputy::default();
        assert!(!deputy.is_due(true, second(0)) && !deputy.is_due(false, second(10)));
        assert!(!deputy.is_due(true, second(20)) && !deputy.is_due(true, second(39)));
        assert!(deputy.is_due(true, second(40)));
    }
}
