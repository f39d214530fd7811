//! Decides from the findings of a survey whether this process may go on. Reads no clock and sends nothing.

use std::collections::BTreeSet;

use uuid::Uuid;

use super::copies::{self, Answer, Decision, Process};
use super::rank::Rank;
use crate::directory::succession::supersedes;

/// This process, as it is compared with those on the client network.
#[derive(Debug, Clone)]
pub(super) struct Own {
    pub(super) name: String,
    pub(super) rank: Rank,
    pub(super) process: Process,
    /// The names of the nodes that are connected on the cluster port.
    pub(super) peers: BTreeSet<String>,
    /// Whether the configuration lists other nodes.
    pub(super) lists_peers: bool,
}

/// What one round found on both ports.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// Whether an earlier process has proven that it runs as this node.
    pub(super) has_duplicate: bool,
    /// The clusters of the nodes on the cluster port that are not members.
    pub(super) strangers: Vec<Uuid>,
    /// The replies of the other processes on the client network.
    pub(super) answers: Vec<Answer>,
}

/// What this process must do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Exit, because another process runs as this node.
    Duplicate,
    /// Exit for good, because the cluster was recovered without this node. Its data is stale, and with other lost
    /// nodes it could form a majority of the old cluster.
    Superseded(Uuid),
    /// Leave the client network to another cluster, given with one of its nodes.
    OtherCluster(Uuid, String),
    /// Only a copy of this cluster can be in the way.
    Copy(Decision),
}

/// `own` is `None` until this node has announced its cluster.
pub(super) fn decide(own: Option<&Own>, found: &Findings) -> Verdict {
    if found.has_duplicate {
        return Verdict::Duplicate;
    }
    let Some(own) = own else { return Verdict::Copy(Decision::Alone) };
    let cluster = own.rank.cluster;
    let (same, others): (Vec<_>, Vec<_>) =
        found.answers.iter().cloned().partition(|answer| answer.rank.cluster == cluster);
    let mut clusters = others.iter().map(|other| other.rank.cluster).chain(found.strangers.iter().copied());
    if let Some(successor) = clusters.find(|other| supersedes(*other, cluster)) {
        return Verdict::Superseded(successor);
    }
    let stronger = others.into_iter().filter(|other| own.rank.yields_to(other.rank));
    match (own.against_copies(same), stronger.map(|other| (other.rank.cluster, other.name)).min()) {
        (copy @ Decision::Leave { .. }, _) | (copy, None) => Verdict::Copy(copy),
        (_, Some((other, node))) => Verdict::OtherCluster(other, node),
    }
}

impl Own {
    /// Returns whether a reply is from a node of this cluster that is connected on the cluster port.
    pub(super) fn is_connected(&self, answer: &Answer) -> bool {
        let is_on_side = |process: &Process| self.process.side.contains(&process.epoch);
        answer.rank.cluster == self.rank.cluster
            && answer.process.as_ref().map_or_else(|| self.peers.contains(&answer.name), is_on_side)
    }

    fn against_copies(&self, mut same: Vec<Answer>) -> Decision {
        // A twin that runs an earlier version never leaves, so this node leaves unless it was there first.
        if let Some(twin) = same.iter().find(|answer| self.is_twin_of_earlier_version(answer)) {
            let other = twin.name.clone();
            return match self.rank.precedes(twin.rank) {
                Some(true) => Decision::Stay { other, displaced: BTreeSet::new() },
                Some(false) | None => Decision::Leave { other },
            };
        }
        same.push(Answer { name: self.name.clone(), rank: self.rank, process: Some(self.process.clone()) });
        copies::decide(&self.process, &same)
    }

    /// Earlier versions do not send their node id. Such a process is a twin if it has this node's name, or if each
    /// of the two is the only member of the cluster.
    fn is_twin_of_earlier_version(&self, answer: &Answer) -> bool {
        let is_single = self.rank.nodes == 1 && answer.rank.nodes == 1 && !self.lists_peers;
        answer.process.is_none() && !self.is_connected(answer) && (is_single || answer.name == self.name)
    }
}

#[cfg(test)]
mod tests {
    use odgm_shard_protocol::object::NodeId;

    use super::super::copies::Quorum;
    use super::*;
    use crate::directory::succession::successor;

    #[test]
    fn the_most_serious_finding_decides() {
        let (cluster, other) = (Uuid::from_u128(1 << 100), Uuid::from_u128(2 << 100));
        let (lineage, displaced) = Default::default();
        let own = Own {
            name: "a".into(),
            rank: Rank { nodes: 3, age_ms: 0, cluster },
            process: Process {
                node: NodeId(1),
                epoch: 1,
                side: [1].into(),
                quorum: Quorum::Majority,
                lineage,
                displaced,
            },
            peers: ["b".into()].into(),
            lists_peers: true,
        };
        let answer = |name: &str, nodes, cluster| Answer {
            name: name.into(),
            rank: Rank { nodes, age_ms: 0, cluster },
            process: None,
        };
        let mut found = Findings { strangers: vec![other], ..Findings::default() };
        let (first, second) = (successor(cluster), successor(cluster));
        for (next, verdict) in [
            (answer("b", 3, cluster), Verdict::Copy(Decision::Alone)),
            (answer("small", 1, other), Verdict::Copy(Decision::Alone)),
            (answer("large", 5, other), Verdict::OtherCluster(other, "large".into())),
            (answer("a", 3, cluster), Verdict::Copy(Decision::Leave { other: "a".into() })),
            (answer("new", 1, first), Verdict::Superseded(first)),
        ] {
            found.answers.push(next);
            assert_eq!(decide(Some(&own), &found), verdict);
        }
        (found.answers, found.strangers) = (Vec::new(), vec![other, second]);
        assert_eq!(decide(Some(&own), &found), Verdict::Superseded(second));
        found.has_duplicate = true;
        assert_eq!(
            [decide(Some(&own), &found), decide(None, &found)],
            [Verdict::Duplicate, Verdict::Duplicate]
        );
    }
}
