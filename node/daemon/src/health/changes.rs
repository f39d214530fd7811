//! Derives the events of the timeline by comparing successive snapshots. What begins and ends between two is missed.

use std::collections::BTreeMap;
use std::sync::Arc;

use odgm_shard_protocol::model::CollectionRole;
use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_shard_server::cluster::{ClusterMap, CollectionRecord, NodeRecord};

use super::availability::{Availability, listed};
use super::snapshot::NodeSnapshot;
use super::view::local_problems;
use crate::reports::readiness::Readiness;
use crate::reports::report::Problem;
use crate::reports::timeline::Kind;

/// What the last snapshot showed.
#[derive(Debug, Default)]
pub(super) struct Changes {
    has_started: bool,
    /// `None` until the node is ready. Before that it catches up, and would report old changes as new.
    records: Option<Arc<ClusterMap>>,
    peers: BTreeMap<NodeId, String>,
    /// Ordered by group.
    served: Vec<(GroupId, u64)>,
    problems: Vec<Problem>,
}

impl Changes {
    /// Returns the events since the last call.
    pub(super) fn observe(
        &mut self,
        node: &NodeSnapshot,
        availability: &Availability,
    ) -> Vec<(Kind, String)> {
        let (name, mut events) = (&node.name, Vec::new());
        if !std::mem::replace(&mut self.has_started, true) {
            events.push((Kind::Node, format!("{name} started with version {}", env!("CARGO_PKG_VERSION"))));
        }
        if node.readiness == Readiness::Starting {
            return events;
        }
        let peers = std::mem::replace(&mut self.peers, node.peers.clone());
        if let Some(before) = self.records.replace(node.records.clone()) {
            for (these, others, what) in
                [(&peers, &node.peers, "disconnected"), (&node.peers, &peers, "connected")]
            {
                let changed = these.iter().filter(|(id, _)| !others.contains_key(id));
                events.extend(changed.map(|(_, peer)| (Kind::Node, format!("{peer} {what}"))));
            }
            if !Arc::ptr_eq(&before, &node.records) {
                events.extend(of_records(&before, &node.records));
            }
        }
        let served = std::mem::replace(&mut self.served, node.served_groups());
        let won = self.served.iter().filter(|group| served.binary_search(group).is_err());
        let won: Vec<_> = won.filter_map(|(group, _)| Some(node.replica(*group)?.shard())).collect();
        if !won.is_empty() {
            events.push((Kind::Leader, format!("{name} began serving {}", listed(&won))));
        }
        let problems =
            [availability.outages(), availability.risks.clone(), local_problems(node, &[])].concat();
        let earlier = std::mem::replace(&mut self.problems, problems);
        for (these, others, kind) in
            [(&earlier, &self.problems, Kind::Resolved), (&self.problems, &earlier, Kind::Problem)]
        {
            let changed = these.iter().filter(|problem| !others.iter().any(|other| is_same(problem, other)));
            events.extend(changed.map(|problem| (kind, problem.message.clone())));
        }
        events
    }
}

/// The details after the colon, such as the free space, change while a problem lasts.
fn is_same(one: &Problem, other: &Problem) -> bool {
    one.remedy == other.remedy && one.message.split(':').next() == other.message.split(':').next()
}

fn of_records(before: &ClusterMap, after: &ClusterMap) -> Vec<(Kind, String)> {
    let mut events = Vec::new();
    for (_, node) in before.nodes.iter().filter(|(id, _)| !after.nodes.contains_key(id)) {
        events.push((Kind::Node, format!("{} was removed from the cluster", node.record.name)));
    }
    for (id, node) in &after.nodes {
        let change = of_node(before.nodes.get(id).map(|known| &known.record), &node.record);
        events.extend(change.map(|what| (Kind::Node, format!("{} {what}", node.record.name))));
    }
    for name in before.collections.keys().filter(|name| !after.collections.contains_key(*name)) {
        events.push((Kind::Collection, format!("collection {name} was deleted")));
    }
    for (name, collection) in &after.collections {
        let changes = match before.collections.get(name) {
            None => vec!["was created"],
            Some(known) => of_collection(&known.record, &collection.record),
        };
        events.extend(changes.iter().map(|what| (Kind::Collection, format!("collection {name} {what}"))));
    }
    let formats = |map: &ClusterMap| map.counters.as_ref()?.record.formats;
    if let Some((_, format)) = formats(before).zip(formats(after)).filter(|(before, after)| before != after) {
        events.push((Kind::Node, format!("the cluster switched to format {format}")));
    }
    events
}

fn of_node(before: Option<&NodeRecord>, after: &NodeRecord) -> Option<&'static str> {
    match (before.map(|before| before.drained), after.drained) {
        (None, _) => Some("joined the cluster"),
        (Some(false), true) => Some("is being drained"),
        (Some(true), false) => Some("is no longer drained"),
        _ => None,
    }
}

fn of_collection(before: &CollectionRecord, after: &CollectionRecord) -> Vec<&'static str> {
    let began = |holds: fn(&CollectionRecord) -> bool| holds(after) && !holds(before);
    let has_same_layout = before.incarnation == after.incarnation;
    let changes = [
        (before.origin() != after.origin(), "was created again, restored or recovered"),
        (began(|it| !it.is_restoring()), "was opened after a restore"),
        (began(|it| it.repartitioning().is_some()), "is being repartitioned"),
        (before.shards.len() != after.shards.len(), "switched to new partitions"),
        (began(|it| it.role() == CollectionRole::Standby), "became a standby"),
        (began(|it| it.role() == CollectionRole::Promoted), "was promoted"),
        (
            has_same_layout && (&before.spec, &before.capture) != (&after.spec, &after.capture),
            "has new settings",
        ),
        (has_same_layout && before.shards != after.shards, "has a new placement of its replicas"),
        (after.backup.is_some() && before.backup != after.backup, "was backed up"),
    ];
    changes.into_iter().filter_map(|(has_happened, what)| has_happened.then_some(what)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::snapshot::fixture::{Change, DATA, ready_node};

    #[test]
    fn each_change_is_reported_once() {
        let cases: [(Change, &str); 5] = [
            (|node| drop(node.peers.remove(&NodeId(3))), "c disconnected"),
            (|node| node.lead(DATA), "a began serving x/0"),
            (|node| node.placement().reverse(), "collection x has a new placement of its replicas"),
            (|node| Arc::make_mut(&mut node.records).collections.clear(), "collection x was deleted"),
            (|node| node.inconsistent = 2, "the replicas of 2 shards on a differ"),
        ];
        for (change, expected) in cases {
            let mut changes = Changes::default();
            let [_, first, second] = [ready_node(), ready_node().with(change), ready_node().with(change)]
                .map(|node| changes.observe(&node, &Availability::of(&node)));
            assert_eq!(Vec::from_iter(first.iter().map(|(_, message)| message)), [expected]);
            assert_eq!(second, []);
        }
    }
}
