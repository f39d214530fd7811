//! Queries all nodes for their running replicas and the current voters, to decide whether nodes can be
//! drained, removed or replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_shard_server::cluster::formats::common_formats;
use odgm_shard_server::cluster::votes::{PlacementLimits, Standing, Votes};
use odgm_shard_server::cluster::{ClusterMap, ReplicaRecord};

use crate::admin::handles::Admin;
use crate::peers::messages::{NodeReply, NodeRequest, OtherCluster, ReplicaReport};

/// How long [`ReplicaSurvey::take_when_upgraded`] waits for a node, and how often it asks.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(3);
const UPGRADE_INTERVAL: Duration = Duration::from_millis(25);

/// The nodes that replied, and the replicas that they run.
#[derive(Debug)]
pub(crate) struct ReplicaSurvey {
    /// All nodes that replied, with their names.
    pub(crate) nodes: BTreeMap<NodeId, String>,
    /// Other clusters with the same root that the nodes have seen.
    pub(crate) met: Vec<OtherCluster>,
    present: BTreeSet<NodeId>,
    /// The cluster format that the replicas of each node use, if it reports one.
    formats: BTreeMap<NodeId, u32>,
    groups: BTreeMap<GroupId, Standing>,
    replicas_per_node: usize,
}

impl ReplicaSurvey {
    /// Queries all nodes concurrently.
    pub(crate) async fn take(admin: &Admin) -> Self {
        let peers = admin.member.links.peers();
        let asked = peers.into_iter().map(async |(peer, name)| {
            match admin.member.links.ask(peer, &NodeRequest::Replicas).await {
                Ok(NodeReply::Replicas { replicas, met, formats }) => {
                    Some((NodeId(peer.0), name, replicas, met, formats))
                }
                other => {
                    tracing::debug!(%peer, ?other, "failed to list the replicas of a node");
                    None
                }
            }
        });
        let answered = join_all(asked).await.into_iter().flatten();
        let me = (
            admin.member.node,
            admin.member.config.node.name.clone(),
            admin.member.replica_reports(&admin.consistency.supervisor),
            admin.survey.known.met(admin.member.now()),
            admin.member.shards.formats(),
        );
        let (mut nodes, mut met, mut formats) = (BTreeMap::new(), Vec::new(), BTreeMap::new());
        let mut groups: BTreeMap<GroupId, Standing> = BTreeMap::new();
        for (node, name, replicas, others, used) in answered.chain([me]) {
            met.extend(others);
            formats.extend(used.map(|used| (node, used)));
            nodes.insert(node, name);
            for ReplicaReport { group, replica, votes } in replicas {
                let standing = groups.entry(group).or_default();
                standing.running.insert(ReplicaRecord { replica, node });
                let term = |votes: &Option<Votes>| votes.as_ref().map(|votes| votes.term);
                if term(&votes) > term(&standing.votes) {
                    standing.votes = votes;
                }
            }
        }
        let present = nodes.keys().copied().collect();
        let replicas_per_node = admin.member.config.limits.replicas_per_node as usize;
        ReplicaSurvey { nodes, met, present, formats, groups, replicas_per_node }
    }

    /// Queries all nodes until the members that reply use the format of the records, so that a client which is told of
    /// a format can use its features. Gives up on a node that takes longer than [`UPGRADE_TIMEOUT`].
    pub(crate) async fn take_when_upgraded(admin: &Admin) -> Self {
        let deadline = admin.member.now() + UPGRADE_TIMEOUT;
        loop {
            let survey = Self::take(admin).await;
            let map = admin.member.records();
            let oldest = map.nodes.keys().filter_map(|node| survey.formats.get(node)).min();
            if oldest.is_none_or(|used| *used >= common_formats(&map)) || admin.member.now() >= deadline {
                return survey;
            }
            tokio::time::sleep(UPGRADE_INTERVAL).await;
        }
    }

    /// Returns the constraints on the placement of replicas.
    pub(crate) fn placement_limits(&self) -> PlacementLimits<'_> {
        PlacementLimits {
            present: &self.present,
            groups: &self.groups,
            replicas_per_node: self.replicas_per_node,
        }
    }

    /// Counts, for each node, the replicas that still have to move away because the records no longer place
    /// them there. For a removed node, these are all of its replicas.
    pub(crate) fn moving(&self, map: &ClusterMap) -> BTreeMap<NodeId, usize> {
        let shards = map.placed().flat_map(|placed| &placed.shard.replicas).copied();
        let wanted: BTreeSet<ReplicaRecord> = shards.chain(map.system_replicas()).collect();
        let mut moving = BTreeMap::new();
        for standing in self.groups.values() {
            let voters = standing.votes.iter().flat_map(|votes| votes.quorums.iter().flatten());
            let counted: BTreeSet<&ReplicaRecord> = voters.chain(&standing.running).collect();
            for replica in counted.into_iter().filter(|replica| !wanted.contains(replica)) {
                *moving.entry(replica.node).or_default() += 1;
            }
        }
        moving
    }
}
