//! Detects a copy of this cluster among the processes that reply on the client network, and decides which
//! side stays.
//!
//! A copy has the cluster id and node ids of its original. The evidence is a pair of *twins*: two processes
//! that reply at the same time with the same node id. A member that is merely unreachable on the cluster port
//! has no twin, so a partitioned cluster never mistakes itself for two clusters.

use std::collections::BTreeSet;

use odgm_shard_protocol::object::NodeId;
use serde::{Deserialize, Serialize};

use super::lineage::Lineage;
use super::rank::Rank;

/// Whether a process is connected to a majority of the members at the cluster port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Quorum {
    Majority,
    Minority,
    /// Not connected to a majority yet, but the process has just started.
    Starting,
}

/// A process's description of itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Process {
    pub(super) node: NodeId,
    /// Identifies this start of the node.
    pub(super) epoch: u64,
    /// The epochs of this process and of the processes connected to it on the cluster port.
    pub(super) side: BTreeSet<u64>,
    pub(super) quorum: Quorum,
    pub(super) lineage: Lineage,
    /// The epochs of processes that must yield to this one. This informs a node on the other side that sees
    /// no twins itself, for example because they have already left.
    pub(super) displaced: BTreeSet<u64>,
}

/// The reply of a node on the client network.
#[derive(Debug, Clone)]
pub(super) struct Answer {
    pub(super) name: String,
    pub(super) rank: Rank,
    /// Earlier versions omit this field.
    pub(super) process: Option<Process>,
}

/// How a process responds to other processes with its cluster id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Decision {
    /// There is no copy.
    Alone,
    /// There is a copy, and one of the sides is still connecting to its members.
    Wait,
    /// This node's side stays, and these processes must leave.
    Stay { other: String, displaced: BTreeSet<u64> },
    /// This process must leave because of the named node.
    Leave { other: String },
}

/// Decides for the process `me`. `answers` are the replies with its cluster id, including its own.
pub(super) fn decide(me: &Process, answers: &[Answer]) -> Decision {
    let processes = || answers.iter().filter_map(|answer| Some((answer, answer.process.as_ref()?)));
    // Twins that reach the same peers are handled by `presence`, which stops one of them.
    let foreign = || processes().filter(|(_, other)| other.side.is_disjoint(&me.side));
    if let Some((answer, _)) = foreign().find(|(_, other)| !other.displaced.is_disjoint(&me.side)) {
        return Decision::Leave { other: answer.name.clone() };
    }
    let twins = processes().filter(|(_, own)| me.side.contains(&own.epoch)).flat_map(|own| {
        foreign().filter(move |(_, other)| other.node == own.1.node).map(move |other| (own, other))
    });
    // All processes compare the twins with the lowest node id, so that they reach the same result.
    let twins: Vec<_> = twins.collect();
    let lowest = twins.iter().map(|((_, own), _)| own.node).min();
    let mut decision = Decision::Alone;
    for ((own_answer, own), (answer, other)) in twins {
        if Some(own.node) != lowest {
            continue;
        }
        if own.quorum == Quorum::Starting || other.quorum == Quorum::Starting {
            decision = Decision::Wait;
        } else if !precedes((own_answer.rank, own), (answer.rank, other)) {
            return Decision::Leave { other: answer.name.clone() };
        } else if decision == Decision::Alone {
            decision = Decision::Stay { other: answer.name.clone(), displaced: other.side.clone() };
        }
    }
    decision
}

/// Order of precedence: the side with a majority, the original, the larger cluster, the older cluster, the
/// earlier start.
fn precedes((own_rank, own): (Rank, &Process), (other_rank, other): (Rank, &Process)) -> bool {
    if own.quorum != other.quorum {
        return own.quorum == Quorum::Majority;
    }
    let by_origin = own.lineage.precedes(&other.lineage);
    by_origin.or_else(|| own_rank.precedes(other_rank)).unwrap_or(own.epoch < other.epoch)
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    /// Returns the processes of one side; node `n` has the epoch `base + n`.
    fn side(nodes: &[u64], base: u64, age_ms: u64, lineage: &Lineage) -> Vec<Answer> {
        let answer = |node: &u64| Answer {
            name: (base + node).to_string(),
            rank: Rank { nodes: 3, age_ms, cluster: Uuid::nil() },
            process: Some(Process {
                node: NodeId(*node),
                epoch: base + node,
                side: nodes.iter().map(|node| base + node).collect(),
                quorum: if nodes.len() > 1 { Quorum::Majority } else { Quorum::Minority },
                lineage: lineage.clone(),
                displaced: BTreeSet::new(),
            }),
        };
        nodes.iter().map(answer).collect()
    }

    /// Returns the epochs of the processes that leave when all processes see each other.
    fn leaving(sides: [Vec<Answer>; 2]) -> Vec<u64> {
        let answers = sides.concat();
        let processes = answers.iter().flat_map(|answer| &answer.process);
        let leaves = |me: &&Process| matches!(decide(me, &answers), Decision::Leave { .. });
        processes.filter(leaves).map(|me| me.epoch).collect()
    }

    #[test]
    fn exactly_one_side_leaves() {
        let original = Lineage::continued(None, "original".into());
        let copy = Lineage::continued(Some(original.clone()), "copy".into());
        let all = [1, 2, 3];
        // The copy is older.
        assert_eq!(leaving([side(&all, 20, 0, &original), side(&all, 10, 9_000, &copy)]), [11, 12, 13]);
        // A disk clone is indistinguishable from its original.
        assert_eq!(leaving([side(&all, 20, 9_000, &original), side(&all, 10, 0, &original)]), [11, 12, 13]);
        assert_eq!(leaving([side(&all, 20, 0, &original), side(&all, 10, 0, &original)]), [21, 22, 23]);
        // Node 3 has no twin.
        assert_eq!(leaving([side(&[1, 2], 20, 0, &original), side(&[2, 3], 10, 0, &copy)]), [12, 13]);
        // The cluster has continued with the copy of a node.
        assert_eq!(leaving([side(&[1], 20, 9_000, &original), side(&all, 10, 0, &copy)]), [21]);
    }

    #[test]
    fn partitioned_cluster_is_not_mistaken_for_a_copy() {
        let lineage = Lineage::continued(None, String::new());
        assert!(leaving([side(&[1, 2], 10, 9_000, &lineage), side(&[3], 10, 0, &lineage)]).is_empty());
    }

    #[test]
    fn node_without_a_visible_twin_leaves_when_its_side_was_displaced() {
        let lineage = Lineage::continued(None, String::new());
        let (mut winner, loser) =
            (side(&[1, 2], 10, 0, &lineage).remove(0), side(&[1, 3], 20, 0, &lineage).remove(1));
        winner.process.as_mut().unwrap().displaced.insert(21);
        assert_eq!(leaving([vec![winner], vec![loser]]), [23]);
    }
}
