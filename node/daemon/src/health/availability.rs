//! The availability of the cluster as seen by this node: absent nodes and unserved shards.
//!
//! Computed from local state alone, so it is known without a majority. By default it does not affect readiness: a node
//! without a majority still serves reads at the nearest replica, and restarting it does not help.

use std::collections::{BTreeMap, BTreeSet};

use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_shard_server::cluster::{ClusterMap, ReplicaRecord, Replication, formats, zones};
use odgm_shard_server::replication::{Role, stuck_for_space};
use serde::{Deserialize, Serialize};

use crate::health::snapshot::NodeSnapshot;
use crate::health::tolerance;
use crate::member::system::SYSTEM_GROUP;
use crate::reports::report::Problem;

/// The name of the system shard in lists of shards.
const SYSTEM_SHARD: &str = "@system/0";
/// Maximum number of names listed in one message.
const MAX_NAMES: usize = 8;

/// What a node knows about the availability of its cluster. Shards are named `collection/partition`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Availability {
    /// The node that reports this view.
    pub node: String,
    /// This node and the members that it is connected to. Empty until the node is a member.
    pub present: Vec<String>,
    /// The other members.
    pub absent: Vec<String>,
    /// Shards with too few replicas on present nodes: a Raft shard needs a majority, any other shard one replica.
    pub without_majority: Vec<String>,
    /// Shards that have enough replicas on present nodes, but no serving replica.
    pub without_leader: Vec<String>,
    /// Present nodes that the clients of this node cannot reach.
    pub unreachable_for_clients: Vec<String>,
    /// One sentence for each condition that affects clients, the most severe first.
    pub problems: Vec<String>,
    /// Errors in applying this node's users, roles and certificates. Each starts with the node name.
    pub access_problems: Vec<String>,
    /// The stalled disks and broken links of other nodes, the zones whose loss would stop a shard, the shards that
    /// a full disk has stopped, and the nodes that are too old.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub risks: Vec<Problem>,
    /// How many more nodes may fail while all replicated partitions keep serving. Earlier versions do not report it.
    pub tolerated_failures: Option<usize>,
    /// The collections that have too few replicas to lose a node, although the cluster has enough nodes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub with_few_replicas: Vec<String>,
}

/// Whether a shard is available.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    Served,
    NoLeader,
    NoMajority,
}

/// What is known about the serving replica of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Server {
    /// Another node, which is present, reports that it serves.
    Reported,
    /// The local replica serves, or follows a present node.
    Assumed,
    Unknown,
}

/// A leader that reports itself as serving has a majority, even if this node cannot reach that majority. The
/// local replica may be stale: it may be following a leader that has lost its majority.
fn condition(has_enough_replicas: bool, server: Server) -> Condition {
    match (server, has_enough_replicas) {
        (Server::Reported, _) | (Server::Assumed, true) => Condition::Served,
        (Server::Unknown, true) => Condition::NoLeader,
        (Server::Assumed | Server::Unknown, false) => Condition::NoMajority,
    }
}

impl Availability {
    /// Returns the view of a node.
    pub(crate) fn of(node: &NodeSnapshot) -> Self {
        let mut view = Availability { node: node.name.clone(), ..Availability::default() };
        view.access_problems =
            node.access_problems.iter().map(|problem| format!("{}: {problem}", node.name)).collect();
        let Some(system) = &node.system else {
            let separator = if node.waiting_reason.is_empty() { "" } else { ": " };
            let (name, reason) = (&node.name, &node.waiting_reason);
            view.problems.push(format!("{name} has not joined a cluster yet{separator}{reason}"));
            return view;
        };
        let map = &node.records;
        let present: BTreeSet<NodeId> = node.peers.keys().copied().chain([node.node]).collect();
        // Include the voters: the records may not be known yet, or may no longer list a node that is being
        // removed.
        let mut members: BTreeSet<NodeId> = map.nodes.keys().copied().chain([node.node]).collect();
        members.extend(system.voters.iter().map(|(_, voter)| *voter));
        view.present = names(map, members.intersection(&present));
        view.absent = names(map, members.difference(&present));

        let mut note = |name: &dyn Fn() -> String, condition| match condition {
            Condition::Served => {}
            Condition::NoLeader => view.without_leader.push(name()),
            Condition::NoMajority => view.without_majority.push(name()),
        };
        let placed = map.system_replicas();
        note(
            &|| SYSTEM_SHARD.to_owned(),
            shard_condition(node, &present, SYSTEM_GROUP, Replication::Raft, &placed),
        );
        for (name, collection, partition, shard) in map.shards() {
            let kind = collection.spec.replication;
            note(
                &|| format!("{name}/{partition}"),
                shard_condition(node, &present, shard.group, kind, &shard.replicas),
            );
        }
        if node.clients_closed.is_none() {
            let unreachable = node.peers.iter().filter(|(peer, name)| {
                node.reports.ready(**peer) == Some(true) && !node.visible_to_clients.contains(*name)
            });
            view.unreachable_for_clients = unreachable.map(|(_, name)| name.clone()).collect();
        }
        view.problems = view.describe();
        view.tolerated_failures =
            Some(if view.problems.is_empty() { tolerance::tolerated_failures(node) } else { 0 });
        view.with_few_replicas = tolerance::with_few_replicas(map);
        view.risks = risks(node);
        view.risks.extend(broken_links(node));
        view.risks.extend(stuck_shards(node, &present));
        view.risks.extend(formats::outdated(map).into_iter().map(|name| {
            let message = format!("{name} runs an older version that cannot read the cluster's formats");
            Problem::warning(message, "Upgrade it. A finalized upgrade cannot be rolled back.")
        }));
        view
    }

    /// Whether the node is a member, and the system shard has no majority: the cluster cannot be administered.
    pub fn lacks_majority(&self) -> bool {
        self.without_majority.iter().any(|shard| shard == SYSTEM_SHARD)
    }

    /// Returns these problems with their remedies, together with those of single nodes. Outages come first. Absent
    /// nodes are included even if all shards have a majority.
    pub fn diagnose(&self, of_nodes: impl IntoIterator<Item = Problem>) -> Vec<Problem> {
        let mut problems = self.outages();
        if self.present.is_empty() {
            let remedy = "Start the other nodes, and check cluster.peers and cluster.bootstrap.";
            problems.extend(self.problems.iter().map(|message| Problem::outage(message.clone(), remedy)));
        }
        if self.without_majority.is_empty() && !self.absent.is_empty() {
            let remedy =
                "Start them. If a node has lost its data, start an empty one and run `odgm node replace`.";
            problems.push(Problem::warning(format!("absent nodes: {}", listed(&self.absent)), remedy));
        }
        problems.extend(of_nodes.into_iter().chain(self.risks.clone()));
        let mut seen = BTreeSet::new();
        problems.retain(|problem| seen.insert(problem.message.clone()));
        problems.sort_by_key(|problem| !problem.is_outage);
        problems
    }

    fn describe(&self) -> Vec<String> {
        self.outages().into_iter().map(|problem| problem.message).collect()
    }

    pub(super) fn outages(&self) -> Vec<Problem> {
        let (node, mut problems) = (&self.node, Vec::new());
        let absent = format!("absent nodes: {}", listed(&self.absent));
        let mut shards = self.without_majority.clone();
        shards.retain(|shard| shard != SYSTEM_SHARD);
        if self.lacks_majority() {
            let (present, all) = (self.present.len(), self.present.len() + self.absent.len());
            problems.push(Problem::outage(
                format!("the cluster has no majority: {node} reaches {present} of {all} nodes; {absent}"),
                "Start the absent nodes or repair the network. If their data is lost, run `odgm recover`.",
            ));
        }
        if !shards.is_empty() {
            let cause = if self.lacks_majority() || self.absent.is_empty() {
                String::new()
            } else {
                format!("; {absent}")
            };
            problems.push(Problem::outage(
                format!("shards without a majority of their replicas: {}{cause}", listed(&shards)),
                if self.absent.is_empty() { "Their other replicas are lost. Save what is left with `odgm backup --data`, and restore it." } else { "Start the absent nodes." },
            ));
        }
        if !self.without_leader.is_empty() {
            problems.push(Problem::outage(
                format!("shards without a leader: {}", listed(&self.without_leader)),
                "An election takes about a second. If this lasts, check the logs, disks and network of the nodes.",
            ));
        }
        if !self.unreachable_for_clients.is_empty() {
            let others = listed(&self.unreachable_for_clients);
            problems.push(Problem::outage(
                format!(
                    "clients of {node} cannot reach {others}: check the connections between the client ports"
                ),
                "Open the client ports to the other nodes, or list them in zenoh.connect.",
            ));
        }
        problems
    }
}

fn shard_condition(
    node: &NodeSnapshot,
    present: &BTreeSet<NodeId>,
    group: GroupId,
    kind: Replication,
    placed: &[ReplicaRecord],
) -> Condition {
    let (mut nodes, mut followed) = (Vec::new(), None);
    if let Some(replica) = node.replica(group) {
        followed = if replica.role == Role::Serving { Some(node.node) } else { replica.serving };
        // While replicas move, the voters differ from the placement.
        nodes.extend(replica.voters.iter().map(|(_, voter)| *voter).filter(|_| kind == Replication::Raft));
    }
    if nodes.is_empty() {
        nodes.extend(placed.iter().map(|replica| replica.node));
    }
    let needed = if kind == Replication::Raft { nodes.len() / 2 + 1 } else { 1 };
    // A replica that has just joined knows no members yet.
    let has_enough = nodes.is_empty() || nodes.iter().filter(|node| present.contains(node)).count() >= needed;
    let reported = node.reports.server(group);
    let server = if reported.is_some_and(|server| server != node.node && present.contains(&server)) {
        Server::Reported
    } else if followed.is_some_and(|node| present.contains(&node)) {
        Server::Assumed
    } else {
        Server::Unknown
    };
    condition(has_enough, server)
}

fn names<'a>(map: &ClusterMap, nodes: impl Iterator<Item = &'a NodeId>) -> Vec<String> {
    let mut names: Vec<String> = nodes.map(|node| map.name_of(*node)).collect();
    names.sort();
    names
}

/// Formats names as `a, b, c`, truncating a long list.
pub fn listed(names: &[String]) -> String {
    match names.split_at_checked(MAX_NAMES) {
        Some((shown, rest)) if !rest.is_empty() => format!("{} and {} more", shown.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

/// Returns the stalled disks of other nodes, which may be unable to report, and the zones that shards depend on.
fn risks(node: &NodeSnapshot) -> Vec<Problem> {
    let NodeSnapshot { records, stalled, system, node, .. } = node;
    let stalled = stalled.iter().filter(|other| *other != node).map(|other| {
        let message = format!("the disk of {} is not responding", records.name_of(*other));
        Problem::warning(message, "Check its disk. The other nodes take over its shards.")
    });
    let voters: Vec<NodeId> =
        system.iter().flat_map(|system| &system.voters).map(|(_, node)| *node).collect();
    let zones = zones::critical(records, &voters).into_iter().map(|(zone, shards)| {
        let remedy =
            "Spread the nodes evenly over three or more zones. The replicas then move by themselves.";
        Problem::warning(format!("the loss of zone {zone} would stop {}", listed(&shards)), remedy)
    });
    stalled.chain(zones).collect()
}

/// Returns the pairs of ready nodes that reach this one, but not each other.
fn broken_links(node: &NodeSnapshot) -> Vec<Problem> {
    let ready = node.reports.valid().filter(|(_, status)| status.ready == Some(true));
    let known = Vec::from_iter(
        ready.filter_map(|(id, status)| Some((id, node.peers.get(&id)?, status.peers.as_ref()?))),
    );
    let pairs = known.iter().flat_map(|one| known.iter().map(move |other| (one, other)));
    let remedy = "Repair the network. Until then, the clients of one cannot use what the other serves.";
    pairs
        .filter(|((one, first, of_one), (other, second, of_other))| {
            first < second && !of_one.contains(other) && !of_other.contains(one)
        })
        .map(|((_, first, _), (_, second, _))| {
            Problem::warning(format!("{first} and {second} cannot reach each other"), remedy)
        })
        .collect()
}

/// Returns the shards that cannot commit even a delete for lack of disk space.
fn stuck_shards(node: &NodeSnapshot, present: &BTreeSet<NodeId>) -> Vec<Problem> {
    let mut stuck = BTreeMap::<String, Vec<String>>::new();
    // Skip this unless needed, because there may be thousands of shards.
    if node.reports.valid().any(|(_, status)| status.behind.is_some()) {
        for (name, _, partition, shard) in node.records.shards() {
            let replicas = shard.replicas.iter().map(|replica| replica.node);
            let voters = match node.replica(shard.group) {
                Some(local) => Vec::from_iter(local.voters.iter().map(|(_, voter)| *voter)),
                None => replicas.collect(),
            };
            let (is_present, name_of) = (|id| present.contains(&id), |id| node.records.name_of(id));
            if let Some(reason) = stuck_for_space(shard.group, &voters, is_present, &node.reports, name_of) {
                stuck.entry(reason).or_default().push(format!("{name}/{partition}"));
            }
        }
    }
    let problem = |(reason, shards): (String, Vec<String>)| {
        let message = format!("shards that cannot commit even a delete: {}; {reason}", listed(&shards));
        Problem::outage(message, "Start the absent nodes, or enlarge the volume.")
    };
    stuck.into_iter().map(problem).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::snapshot::fixture::{Change, ready_node};

    fn strings(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn problems_are_derived_from_the_snapshot() {
        let cases: [(Change, &[&str]); 7] = [
            (|_| {}, &[]),
            (|node| drop(node.peers.remove(&NodeId(3))), &[]),
            (|node| drop(node.peers.remove(&NodeId(2))), &["shards without a leader: @system/0, x/0"]),
            (|node| (node.reports, node.replicas) = Default::default(), &["shards without a leader: x/0"]),
            (
                |node| node.peers.clear(),
                &[
                    "the cluster has no majority: a reaches 1 of 3 nodes; absent nodes: b, c",
                    "shards without a majority of their replicas: x/0",
                ],
            ),
            (
                |node| node.visible_to_clients.retain(|name| name != "c"),
                &["clients of a cannot reach c: check the connections between the client ports"],
            ),
            (
                |node| (node.system, node.waiting_reason) = (None, "b is absent".into()),
                &["a has not joined a cluster yet: b is absent"],
            ),
        ];
        for (change, problems) in cases {
            assert_eq!(Availability::of(&ready_node().with(change)).problems, problems);
        }
    }

    #[test]
    fn without_enough_replicas_only_the_report_of_a_leader_counts() {
        assert_eq!(condition(false, Server::Reported), Condition::Served);
        assert_eq!(condition(false, Server::Assumed), Condition::NoMajority);
        assert_eq!(condition(true, Server::Assumed), Condition::Served);
        assert_eq!(condition(true, Server::Unknown), Condition::NoLeader);
    }

    #[test]
    fn the_first_problem_names_the_absent_nodes() {
        let view = |without_majority| Availability {
            node: "a".into(),
            present: strings(&["a"]),
            absent: strings(&["b", "c"]),
            without_majority: strings(without_majority),
            ..Availability::default()
        };
        assert_eq!(
            view(&[SYSTEM_SHARD, "x/0"]).describe(),
            [
                "the cluster has no majority: a reaches 1 of 3 nodes; absent nodes: b, c",
                "shards without a majority of their replicas: x/0"
            ]
        );
        assert_eq!(
            view(&["x/0"]).describe(),
            ["shards without a majority of their replicas: x/0; absent nodes: b, c"]
        );
        assert!(view(&[]).describe().is_empty());
    }

    #[test]
    fn a_long_list_is_shortened() {
        let names: Vec<String> = (0..10).map(|number| number.to_string()).collect();
        assert_eq!(listed(&names), "0, 1, 2, 3, 4, 5, 6, 7 and 2 more");
        assert_eq!(listed(&names[..8]), "0, 1, 2, 3, 4, 5, 6, 7");
    }
}
