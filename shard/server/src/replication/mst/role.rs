//! Decides which divergent replica serves. Pure functions.
//!
//! The first reachable replica of the placement is preferred, so one serves on each side of a split. A replica that
//! works does not stop serving merely because another has become preferred: it *holds* the partition, says so in its
//! node's status, and the preferred replica waits for the [hand-over](crate::supervision). After a split there are several
//! holders, and the others *yield* to the first.

use odgm_shard_protocol::object::NodeId;

use crate::cluster::ReplicaRecord;

/// How long what a hand-over has shown overrides a status.
const WITNESSED_ROUNDS: u64 = 2;

/// Why a node should not serve a partition. The reasons are in descending order of weight.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Handicap {
    /// Its replica has failed, or its disk hangs.
    pub(super) is_withdrawn: bool,
    /// It is about to stop.
    pub(super) is_leaving: bool,
    /// Its replica is [refilling](super::copies), and a reachable one is not.
    pub(super) is_refilling: bool,
    /// Its replica has left the placement, and only holds the partition until it has handed over.
    pub(super) is_removed: bool,
    /// Its disk is nearly full.
    pub(super) is_avoided: bool,
}

/// What a replica knows when it decides.
#[derive(Debug, Clone, Default)]
pub(super) struct RoleFacts {
    /// The reachable replicas, in the order of the placement.
    pub(super) reachable: Vec<(ReplicaRecord, Handicap)>,
    /// The nodes that are reachable, work and hold the partition, including this one.
    pub(super) holders: Vec<(NodeId, Handicap)>,
}

/// Who serves a partition, as one replica sees it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Server {
    /// This replica, until it has handed over to the successor, if there is one.
    Me { successor: Option<NodeId> },
    /// An earlier holder. This replica goes on storing plain puts until that one reaches its clients, because their
    /// senders cannot repeat them.
    Yielding { to: NodeId },
    /// Another node. `is_predecessor` is set if it should hand over to this replica.
    Other { node: NodeId, is_predecessor: bool },
    /// No replica is reachable.
    #[default]
    Nobody,
}

impl Server {
    /// Returns `None` unless this replica holds the partition, and otherwise its successor.
    pub(super) fn held(self) -> Option<Option<NodeId>> {
        match self {
            Server::Me { successor } => Some(successor),
            Server::Yielding { to } => Some(Some(to)),
            Server::Other { .. } | Server::Nobody => None,
        }
    }
}

/// The last decision on the role, on which the next one depends.
#[derive(Debug, Default)]
pub(super) struct Tenure {
    pub(super) server: Server,
    /// Whether this replica has a [`Handicap`].
    pub(super) is_handicapped: bool,
    /// Whether it still holds the partition, but no longer writes.
    pub(super) is_closed: bool,
    pub(super) witnessed: Option<Witnessed>,
}

/// What a hand-over has shown about the other node, whose status says the same only a moment later. Without it, each of
/// the two could yield to the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Witnessed {
    pub(super) node: NodeId,
    pub(super) holds: bool,
    /// The round of the statuses in which it was seen.
    pub(super) round: u64,
}

impl Witnessed {
    /// Corrects the holders that the statuses name. Returns `false` if the statuses are to be trusted from now on.
    pub(super) fn correct(&self, holders: &mut Vec<NodeId>, round: u64) -> bool {
        if holders.contains(&self.node) == self.holds || round > self.round + WITNESSED_ROUNDS {
            return false;
        }
        holders.retain(|holder| *holder != self.node);
        holders.extend(self.holds.then_some(self.node));
        true
    }
}

pub(super) fn server(me: ReplicaRecord, mut facts: RoleFacts) -> Server {
    facts.reachable.sort_by_key(|(_, handicap)| *handicap);
    let Some(&(preferred, handicap)) = facts.reachable.first() else { return Server::Nobody };
    let place = |node| facts.reachable.iter().position(|(record, _)| record.node == node);
    let first = facts.holders.iter().min_by_key(|(node, handicap)| (*handicap, place(*node), *node));
    let (holder, is_preferred) = (first.map(|(node, _)| *node), preferred == me);
    if facts.holders.iter().any(|(node, _)| *node == me.node) || (holder.is_none() && is_preferred) {
        if let Some(to) = holder.filter(|holder| *holder != me.node) {
            return Server::Yielding { to };
        }
        // A replica with a nearly full disk cannot catch up, so it takes over from no equal.
        let is_equal = handicap != Handicap::default() && first.is_some_and(|(_, own)| *own == handicap);
        let can_succeed = !(is_preferred || is_equal || handicap.is_leaving || handicap.is_withdrawn);
        return Server::Me { successor: can_succeed.then_some(preferred.node) };
    }
    Server::Other { node: holder.unwrap_or(preferred.node), is_predecessor: is_preferred }
}

#[cfg(test)]
mod tests {
    use odgm_shard_protocol::object::ReplicaId;

    use super::*;

    /// Each letter describes a node of the placement: `.` is healthy, `w` withdrawn, `l` leaving, `r` refilling, `a`
    /// avoided and `-` unreachable. Further nodes have left it. Returns the decisions of the nodes 1 to 3.
    fn decide(nodes: &str, holders: &[u64]) -> [String; 3] {
        let record = |id| ReplicaRecord { replica: ReplicaId(id), node: NodeId(id) };
        let state = |id: u64| nodes.chars().nth(id as usize - 1);
        let handicap = |id| Handicap {
            is_withdrawn: state(id) == Some('w'),
            is_leaving: state(id) == Some('l'),
            is_refilling: state(id) == Some('r'),
            is_removed: state(id).is_none(),
            is_avoided: state(id) == Some('a'),
        };
        let reachable = (1..=nodes.len() as u64).filter(|id| state(*id) != Some('-'));
        let reachable = reachable.map(|id| (record(id), handicap(id)));
        [1, 2, 3].map(|me| {
            let holders = holders.iter().map(|id| (NodeId(*id), handicap(*id))).collect();
            match server(record(me), RoleFacts { reachable: reachable.clone().collect(), holders }) {
                Server::Me { successor: None } => "serves".to_owned(),
                Server::Me { successor: Some(next) } => format!("hands to {}", next.0),
                Server::Yielding { to } => format!("yields to {}", to.0),
                Server::Other { node, is_predecessor: true } => format!("succeeds {}", node.0),
                Server::Other { node, is_predecessor: false } => format!("follows {}", node.0),
                Server::Nobody => "nobody".to_owned(),
            }
        })
    }

    #[test]
    fn a_hand_over_overrides_a_status_until_that_agrees_or_has_had_time_to() {
        let corrected = |holds, mut holders: Vec<NodeId>, round| {
            let is_kept = Witnessed { node: NodeId(2), holds, round: 5 }.correct(&mut holders, round);
            (is_kept, holders.len())
        };
        assert_eq!([7, 8].map(|round| corrected(true, vec![], round)), [(true, 1), (false, 0)]);
        assert_eq!([true, false].map(|holds| corrected(holds, vec![NodeId(2)], 5)), [(false, 1), (true, 0)]);
    }

    #[test]
    fn a_holder_serves_until_it_has_handed_over_to_the_preferred_replica() {
        for (nodes, holders, expected) in [
            ("...", &[][..], ["serves", "follows 1", "follows 1"]),
            ("wa.", &[], ["follows 3", "follows 3", "serves"]),
            ("...", &[2], ["succeeds 2", "hands to 1", "follows 2"]),
            ("la-", &[1], ["hands to 2", "succeeds 1", "follows 1"]),
            ("...", &[1, 2], ["serves", "yields to 1", "follows 1"]),
            ("...", &[3, 2], ["succeeds 2", "hands to 1", "yields to 2"]),
            ("aaa", &[3], ["succeeds 3", "follows 3", "serves"]),
            ("aal", &[3], ["succeeds 3", "follows 3", "hands to 1"]),
            ("ra-", &[], ["follows 2", "serves", "follows 2"]),
            ("r.-", &[1, 2], ["yields to 2", "serves", "follows 2"]),
            ("lll", &[2], ["succeeds 2", "serves", "follows 2"]),
            ("..", &[3], ["succeeds 3", "follows 3", "hands to 1"]),
            ("a.", &[1, 3], ["hands to 2", "succeeds 1", "yields to 1"]),
            ("rr", &[1, 3], ["yields to 3", "follows 3", "hands to 1"]),
            ("ww", &[3], ["succeeds 3", "follows 3", "serves"]),
            ("--", &[], ["nobody", "nobody", "nobody"]),
        ] {
            assert_eq!(decide(nodes, holders), expected, "{nodes}, held by {holders:?}");
        }
    }
}
