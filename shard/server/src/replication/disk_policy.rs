//! The disk policy of a node: one pure function from its own measurement and the reports of its peers to everything that
//! depends on free disk space. The margins are in [`odgm_storage::disk::Margin`]. Nodes and the simulation both run it.

use std::collections::{BTreeMap, BTreeSet};

use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_storage::composite::{DiskMeasurement, DiskSpaceState, Shortage};
use odgm_storage::disk::Margin;

use super::disk_budget::{Allowance, is_majority};
use crate::liveness::{Behind, NodeStatus, Statuses};

/// A node's report on its disk. The default represents a node that has not reported yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DiskReport {
    /// The node rejects commands that add data.
    pub is_low: bool,
    /// One of the node's replicas is lagging for lack of disk space.
    pub is_behind: bool,
}

impl DiskReport {
    /// Returns what a node's status says, or the default if there is no valid one.
    pub fn of(node: NodeId, statuses: &Statuses) -> Self {
        let Some((_, status)) = statuses.valid().find(|(id, _)| *id == node) else { return Self::default() };
        DiskReport { is_low: status.low, is_behind: status.behind.is_some() }
    }
}

/// Returns why a Raft group cannot commit even a delete, if it has a majority only with replicas that lack the space to
/// catch up. `name` names a node.
pub fn stuck_for_space(
    group: GroupId,
    voters: &[NodeId],
    is_present: impl Fn(NodeId) -> bool,
    statuses: &Statuses,
    name: impl Fn(NodeId) -> String,
) -> Option<String> {
    let lags = |status: &NodeStatus| status.behind.as_ref().is_some_and(|it| it.groups.contains(&group));
    let is_behind =
        |node| is_present(node) && statuses.valid().any(|(id, status)| id == node && lags(status));
    let has_majority = |counts: &dyn Fn(NodeId) -> bool| is_majority(voters.iter().copied(), counts);
    if !has_majority(&is_present) || has_majority(&|node| is_present(node) && !is_behind(node)) {
        return None;
    }
    let names = |holds: &dyn Fn(NodeId) -> bool| {
        voters.iter().copied().filter(|node| holds(*node)).map(&name).collect::<Vec<_>>().join(", ")
    };
    let absent = Some(names(&|node| !is_present(node))).filter(|names| !names.is_empty());
    let absent = absent.map_or_else(String::new, |names| format!("; absent nodes: {names}"));
    Some(format!("the majority needs {}, which has no disk space to catch up{absent}", names(&is_behind)))
}

/// All inputs to the policy.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DiskFacts {
    /// This node.
    pub node: NodeId,
    /// The node's disk measurement.
    pub measured: DiskMeasurement,
    /// Whether one of the node's replicas is lagging for lack of disk space.
    pub is_behind: bool,
    /// Whether the node rejected a value for lack of disk space since the last decision. Smaller values may
    /// still fit.
    pub refused_value: bool,
    /// The connected peers, with their reports.
    pub peers: BTreeMap<NodeId, DiskReport>,
}

/// What a node discards to free disk space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, PartialOrd, Ord)]
pub enum Reclaim {
    /// Nothing needs to be reclaimed urgently.
    #[default]
    Nothing,
    /// Deleted rows. Nothing else helps when inodes are scarce: a new snapshot would use more of them.
    DeletedRows,
    /// Whatever is needed, in the [order of reclaiming](super::reclaim_order).
    Everything,
}

/// The policy that a node follows until its next measurement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskPolicy {
    /// Bytes of values that clients may write.
    pub client_bytes: u64,
    /// Whether commands are accepted at all, including deletes.
    pub accepts_commands: bool,
    /// Whether followers accept log entries at all.
    pub accepts_entries: bool,
    /// How much replicas may accept from other nodes.
    pub allowance: Allowance,
    /// What is discarded to free disk space.
    pub reclaim: Reclaim,
    /// The nodes to transfer leadership to; none while this node has enough space.
    pub successors: BTreeSet<NodeId>,
    /// The report that the node sends to its peers.
    pub report: DiskReport,
    node: NodeId,
    low_peers: BTreeSet<NodeId>,
}

impl DiskPolicy {
    /// Computes the policy for these inputs.
    pub fn decide(facts: &DiskFacts) -> DiskPolicy {
        let DiskFacts { node, measured, is_behind, refused_value, ref peers } = *facts;
        let peers_that = |holds: fn(&DiskReport) -> bool| -> BTreeSet<NodeId> {
            peers.iter().filter(|(_, report)| holds(report)).map(|(peer, _)| *peer).collect()
        };
        let with_space = peers_that(|report| !report.is_low && !report.is_behind);
        let is_low = measured.state() != DiskSpaceState::Ample;
        // The higher margin only decides when a shortage ends. If it also limited the values, each refusal would cause the
        // next one, on a disk that reports no shortage.
        let space = DiskMeasurement { was_low: is_low, ..measured }.space();
        DiskPolicy {
            client_bytes: space.value_bytes(),
            accepts_commands: measured.free().covers(Margin::Flush.space()),
            accepts_entries: measured.state() != DiskSpaceState::Full,
            reclaim: match measured.shortage() {
                Some(Shortage::Inodes) => Reclaim::DeletedRows,
                _ if is_low || is_behind || refused_value => Reclaim::Everything,
                _ => Reclaim::Nothing,
            },
            successors: if is_low { with_space.clone() } else { BTreeSet::new() },
            allowance: Allowance {
                value_bytes: measured.replicated_bytes(),
                snapshot_bytes: measured.snapshot_bytes(),
                others_with_room: with_space,
            },
            report: DiskReport { is_low, is_behind },
            node,
            low_peers: peers_that(|report| report.is_low),
        }
    }

    /// Returns the nodes that reject values, including this one. A divergent partition is served by another
    /// node if it has one.
    pub fn low_nodes(&self) -> BTreeSet<NodeId> {
        self.low_peers.iter().copied().chain(self.report.is_low.then_some(self.node)).collect()
    }

    /// Returns whether [`DiskPolicy::blocking_voters`] can return any node.
    pub fn has_low_peers(&self) -> bool {
        !self.low_peers.is_empty()
    }

    /// Returns the nodes with nearly full disks that a group with these voters, led by this node, needs for
    /// its majority. While there are any, the group rejects commands that add data.
    pub fn blocking_voters(&self, voters: &[NodeId]) -> Vec<NodeId> {
        // This node's own disk is enforced through `client_bytes`.
        let has_space = |voter| voter == self.node || self.allowance.others_with_room.contains(&voter);
        if is_majority(voters.iter().copied(), has_space) {
            return Vec::new();
        }
        voters.iter().copied().filter(|voter| self.low_peers.contains(voter)).collect()
    }

    /// Writes the report into the node's status. `groups` are those that lag for lack of space.
    pub fn describe(&self, groups: BTreeSet<GroupId>, status: &mut NodeStatus) {
        let behind = Behind { groups, snapshot_bytes: self.allowance.snapshot_bytes };
        status.low = self.report.is_low;
        status.behind = self.report.is_behind.then_some(behind);
    }
}

#[cfg(test)]
mod tests {
    use odgm_storage::composite::DiskSpaceState::{Ample, Full, Short};
    use odgm_storage::disk::Space;
    use odgm_storage::log::LogSpace;

    use super::*;

    const MIB: u64 = 1 << 20;
    const HEALTHY: DiskReport = DiskReport { is_low: false, is_behind: false };
    const LOW: DiskReport = DiskReport { is_low: true, is_behind: false };
    const BEHIND: DiskReport = DiskReport { is_low: false, is_behind: true };

    /// A disk on which rewriting the stored data takes 10 MiB.
    fn disk(mib: u64, inodes: u64) -> DiskMeasurement {
        DiskMeasurement {
            reported: Space { bytes: mib * MIB, inodes },
            rewrite: Space::bytes(10 * MIB),
            snapshot_copies: 2,
            ..DiskMeasurement::default()
        }
    }

    fn facts(measured: DiskMeasurement, peers: &[(u64, DiskReport)]) -> DiskFacts {
        let peers = peers.iter().map(|(peer, report)| (NodeId(*peer), *report)).collect();
        DiskFacts { node: NodeId(1), measured, peers, ..DiskFacts::default() }
    }

    /// Returns one letter for each accepted kind of data: client values, replica values, snapshots, entries,
    /// deletes.
    fn accepted(measured: DiskMeasurement) -> String {
        let policy = DiskPolicy::decide(&facts(measured, &[]));
        let letters = [
            ('c', policy.client_bytes > 0),
            ('r', policy.allowance.value_bytes > 0),
            ('s', policy.allowance.snapshot_bytes > 0),
            ('e', policy.accepts_entries),
            ('d', policy.accepts_commands),
        ];
        letters.iter().filter(|(_, accepts)| *accepts).map(|(letter, _)| letter).collect()
    }

    #[test]
    fn after_a_refusal_a_value_fits_or_the_node_reports_a_shortage() {
        for mib in 20..60 {
            let measured = DiskMeasurement { was_low: true, ..disk(mib, 1000) };
            let policy = DiskPolicy::decide(&DiskFacts { refused_value: true, ..facts(measured, &[]) });
            assert_eq!(policy.client_bytes > MIB, !policy.report.is_low, "{mib} MiB");
        }
    }

    #[test]
    fn measurement_determines_admission_and_reports_the_shortage() {
        use Reclaim::{DeletedRows, Everything, Nothing};
        let (bytes, inodes, quota) = (Some(Shortage::Bytes), Some(Shortage::Inodes), Some(Shortage::Quota));
        let low = |disk| DiskMeasurement { was_low: true, ..disk };
        let log = |log| DiskMeasurement { log, ..disk(100, 1000) };
        let withheld = |withheld| DiskMeasurement { withheld, ..disk(100, 1000) };
        let busy = |mib| DiskMeasurement { inflight_bytes: mib * MIB, ..disk(100, 1000) };
        let table = [
            (DiskMeasurement::default(), Ample, None, "crsed", Nothing),
            (disk(27, 1000), Ample, None, "crsed", Nothing),
            (disk(25, 1000), Short, bytes, "rsed", Everything),
            (disk(21, 1000), Short, bytes, "sed", Everything),
            (disk(15, 1000), Short, bytes, "ed", Everything),
            (disk(7, 1000), Full, bytes, "d", Everything),
            (disk(1, 1000), Full, bytes, "", Everything),
            (low(disk(33, 1000)), Short, bytes, "rsed", Everything),
            (low(disk(35, 1000)), Ample, None, "crsed", Nothing),
            (busy(15), Ample, None, "crsed", Nothing),
            (busy(16), Ample, None, "csed", Nothing),
            (disk(100, 192), Ample, None, "crsed", Nothing),
            (disk(100, 191), Short, inodes, "red", DeletedRows),
            (disk(100, 159), Short, inodes, "ed", DeletedRows),
            (disk(100, 95), Full, inodes, "d", DeletedRows),
            (disk(100, 15), Full, inodes, "", DeletedRows),
            (low(disk(100, 255)), Short, inodes, "rsed", DeletedRows),
            (low(disk(100, 256)), Ample, None, "crsed", Nothing),
            (disk(0, 0), Full, bytes, "", Everything),
            (withheld(Space::bytes(70 * MIB)), Ample, None, "crsed", Nothing),
            (withheld(Space::bytes(85 * MIB)), Short, quota, "ed", Everything),
            (withheld(Space::inodes(1000)), Full, quota, "", Everything),
            (log(LogSpace::Reserve), Short, bytes, "sed", Everything),
            (log(LogSpace::Exhausted), Full, bytes, "sd", Everything),
        ];
        for (measured, state, shortage, accepts, reclaim) in table {
            let policy = DiskPolicy::decide(&facts(measured, &[]));
            let found = (measured.state(), measured.shortage(), &*accepted(measured), policy.reclaim);
            assert_eq!(found, (state, shortage, accepts, reclaim), "{measured:?}");
            assert_eq!(policy.report.is_low, state != Ample);
        }
    }

    #[test]
    fn a_group_is_stuck_if_its_majority_needs_a_replica_that_is_behind() {
        let (mut statuses, mut status) = (Statuses::default(), NodeStatus::default());
        status.behind = Some(Behind { groups: [GroupId(7)].into(), snapshot_bytes: 0 });
        statuses.record(NodeId(3), 1, status);
        let stuck = |group, present: &[u64]| {
            let (voters, is_present) = ([1, 2, 3].map(NodeId), |node: NodeId| present.contains(&node.0));
            stuck_for_space(GroupId(group), &voters, is_present, &statuses, |node| format!("n{}", node.0))
        };
        let reason = "the majority needs n3, which has no disk space to catch up; absent nodes: n2";
        assert_eq!(stuck(7, &[1, 3]).as_deref(), Some(reason));
        assert_eq!(
            [stuck(8, &[1, 3]), stuck(7, &[1, 2, 3]), stuck(7, &[1, 2]), stuck(7, &[3])],
            [const { None }; 4]
        );
    }

    #[test]
    fn less_space_never_accepts_more() {
        for (mib, inodes) in (0..40).flat_map(|mib| (0..300).step_by(8).map(move |inodes| (mib, inodes))) {
            let here = accepted(disk(mib, inodes));
            for more in [accepted(disk(mib + 1, inodes)), accepted(disk(mib, inodes + 8))] {
                assert!(here.chars().all(|letter| more.contains(letter)), "{mib} MiB, {inodes} inodes");
            }
        }
    }

    #[test]
    fn the_reports_decide_who_may_lead_and_who_blocks_a_group() {
        let (ample, short) = (disk(100, 1000), disk(20, 1000));
        // Columns: node 1's disk, its connected peers, its successors, and the nodes that block the group of
        // 1, 2 and 3.
        let table = [
            (ample, vec![(2, HEALTHY), (3, HEALTHY)], vec![], vec![]),
            (ample, vec![(2, LOW), (3, HEALTHY)], vec![], vec![]),
            (ample, vec![(2, LOW), (3, LOW)], vec![], vec![2, 3]),
            (ample, vec![(2, LOW), (3, BEHIND)], vec![], vec![2]),
            (ample, vec![(2, LOW), (4, HEALTHY)], vec![], vec![2]),
            (ample, vec![], vec![], vec![]),
            (short, vec![(2, HEALTHY), (3, HEALTHY)], vec![2, 3], vec![]),
            (short, vec![(2, BEHIND), (3, HEALTHY)], vec![3], vec![]),
            (short, vec![(2, LOW)], vec![], vec![2]),
            (short, vec![], vec![], vec![]),
        ];
        for (measured, peers, successors, blocking) in table {
            let policy = DiskPolicy::decide(&facts(measured, &peers));
            let numbers = |nodes: Vec<NodeId>| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
            assert_eq!(numbers(policy.blocking_voters(&[1, 2, 3].map(NodeId))), blocking, "{peers:?}");
            assert_eq!(numbers(policy.successors.into_iter().collect()), successors, "{peers:?}");
        }
    }

    #[test]
    fn space_is_reclaimed_for_a_large_value_and_for_a_replica_that_is_behind() {
        let ample = || facts(disk(100, 1000), &[(2, HEALTHY)]);
        for facts in [DiskFacts { refused_value: true, ..ample() }, DiskFacts { is_behind: true, ..ample() }]
        {
            let policy = DiskPolicy::decide(&facts);
            assert_eq!((policy.reclaim, policy.successors.len()), (Reclaim::Everything, 0));
        }
    }
}
