//! The cluster as this node sees it, with the one list of its problems.
//!
//! `/status`, `/readyz`, the metrics, `@admin/health` and the overview of the console and the command line are
//! projections of a [`ClusterView`]. It is a pure function of a snapshot and of the reports of other nodes.

use std::collections::BTreeMap;

use odgm_shard_protocol::object::NodeId;
use odgm_shard_server::cluster::NodeRecord;
use odgm_storage::composite::{DiskSpaceState, Status};

use super::availability::Availability;
use super::snapshot::NodeSnapshot;
use crate::health::{checks, storage};
use crate::reports::overview::NodeState;
use crate::reports::report::{NodeReport, Problem};
use crate::reports::writes;

/// A view of the cluster. It needs no majority.
#[derive(Debug)]
pub(crate) struct ClusterView {
    pub(crate) node: NodeSnapshot,
    pub(crate) availability: Availability,
    /// Why this node is not ready; empty when it is.
    pub(crate) reasons: Vec<String>,
    /// The reports of the members. Empty unless they were asked, which only an overview does.
    pub(crate) reports: BTreeMap<NodeId, NodeReport>,
}

impl ClusterView {
    pub(crate) fn of(node: NodeSnapshot) -> Self {
        let (availability, reasons) = (Availability::of(&node), checks::reasons(&node));
        ClusterView { node, availability, reasons, reports: BTreeMap::new() }
    }

    /// Returns the problems of the cluster, of this node, and of the nodes that reported. Outages come first.
    pub(crate) fn problems(&self) -> Vec<Problem> {
        let own = (!self.reports.contains_key(&self.node.node)).then(|| self.own_problems());
        let reported = self.reports.values().flat_map(|report| report.problems.iter().cloned());
        self.availability.diagnose(reported.chain(own.into_iter().flatten()))
    }

    /// Returns the problems that only this node knows of.
    pub(crate) fn own_problems(&self) -> Vec<Problem> {
        local_problems(&self.node, &self.reasons)
    }

    pub(crate) fn is_present(&self, node: NodeId) -> bool {
        node == self.node.node || self.node.peers.contains_key(&node)
    }

    /// Returns the members, ordered by id.
    pub(crate) fn members(&self) -> impl Iterator<Item = (&NodeRecord, NodeState)> {
        let records = self.node.records.nodes.values().map(|known| &known.record);
        records.map(|record| (record, NodeState::of(record, self.is_present(record.id))))
    }

    /// Returns the collection and partition of each shard that no node serves.
    pub(crate) fn unserved(&self) -> impl Iterator<Item = (&str, usize)> {
        let shards = self.availability.without_leader.iter().chain(&self.availability.without_majority);
        shards
            .filter_map(|shard| shard.split_once('/'))
            .filter_map(|(name, partition)| Some((name, partition.parse().ok()?)))
    }
}

/// Returns the problems that only this node knows of. `reasons` says why it is not ready.
pub(super) fn local_problems(node: &NodeSnapshot, reasons: &[String]) -> Vec<Problem> {
    let NodeSnapshot { name, disk, inconsistent, .. } = node;
    let mut problems = storage::problems(node);
    if disk.state() != DiskSpaceState::Ample {
        let message = format!("{name} accepts only deletes: {disk}");
        problems
            .push(Problem::outage(message, "Enlarge its volume, or delete data and lower events.retain."));
    } else if let Status::Degraded { reason } | Status::Unhealthy { error: reason } = node.storage.overall() {
        let remedy = "Check its disk. The node rebuilds a damaged replica if another one is healthy.";
        problems.push(Problem::warning(format!("storage on {name}: {reason}"), remedy));
    }
    // A node that has not joined is a problem of the cluster.
    if let Some(reason) = reasons.first().filter(|_| node.system.is_some()) {
        let remedy =
            "A node that has just started needs a moment. Otherwise read its log and /readyz?verbose.";
        problems.push(Problem::warning(format!("{name} is not ready: {reason}"), remedy));
    }
    if *inconsistent > 0 {
        let message = format!("the replicas of {inconsistent} shards on {name} differ");
        problems.push(Problem::warning(message, "Run `odgm cluster check`."));
    }
    let remedy = "Correct the file, which the node reads again by itself, unless the change needs a restart.";
    let access = node.access_problems.iter().map(|problem| format!("access control on {name}: {problem}"));
    problems.extend(access.map(|message| Problem::warning(message, remedy)));
    problems.extend(node.configuration_problems.iter().cloned());
    let remedy = "Correct the cause, here or at the other cluster. It then continues by itself.";
    problems.extend(node.sync_faults.iter().map(|message| Problem::warning(message.clone(), remedy)));
    if node.can_miss_samples {
        let message = format!(
            "{name} can miss captured samples: it is connected to a router as a peer, and routers do not relay between peers"
        );
        problems.push(Problem::warning(message, "Set zenoh.mode to router on all nodes."));
    }
    problems.extend(clocks(node));
    problems.extend(writes::withdrawals(&node.withdrawals));
    problems.extend(writes::unordered(&node.unordered));
    problems.extend(writes::problems(node.recent_writes()));
    problems
}

/// Both nodes of a pair have the same message, so it is listed once.
fn clocks(node: &NodeSnapshot) -> impl Iterator<Item = Problem> {
    let differing = node.peers.iter().filter(|(peer, _)| node.reports.has_other_time(**peer));
    differing.map(|(_, peer)| {
        let (first, second) = (peer.min(&node.name), peer.max(&node.name));
        Problem::warning(
            format!("the clocks of {first} and {second} differ by more than a second"),
            "Synchronize them. Until then, TTLs, conflicts and the order of captured samples can be wrong.",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::snapshot::fixture::{Change, ready_node};

    #[test]
    fn every_kind_of_problem_is_in_the_list() {
        let cases: [(Change, &str, &[&str]); 7] = [
            (|_| {}, "healthy", &[]),
            (|node| drop(node.peers.remove(&NodeId(3))), "degraded", &["absent nodes: c"]),
            (|node| node.inconsistent = 2, "degraded", &["the replicas of 2 shards on a differ"]),
            (|node| node.is_stopping = true, "degraded", &["a is not ready: the node is shutting down"]),
            (|node| node.access_problems.push("x".into()), "degraded", &["access control on a: x"]),
            (
                |node| node.storage.snapshot = Status::Degraded { reason: "x".into() },
                "degraded",
                &["storage on a: x"],
            ),
            (|node| node.system = None, "unavailable", &["a has not joined a cluster yet"]),
        ];
        for (change, state, messages) in cases {
            let problems = ClusterView::of(ready_node().with(change)).problems();
            assert_eq!(Vec::from_iter(problems.iter().map(|problem| problem.message.as_str())), messages);
            assert_eq!(Problem::state(&problems), state);
        }
    }

    #[test]
    fn reported_outages_come_first_and_own_problems_appear_once() {
        let mut view = ClusterView::of(ready_node().with(|node| node.inconsistent = 1));
        let (own, other) = (view.own_problems(), vec![Problem::outage("b is full".into(), "")]);
        for (node, problems) in [(2, other.clone()), (1, own.clone())] {
            view.reports.insert(NodeId(node), NodeReport { problems, ..NodeReport::default() });
            assert_eq!(view.problems(), [&other[..], &own].concat());
        }
    }
}
