//! The current voters of each group as reported by the nodes, and the checks for whether a node may be
//! removed.
//!
//! The records describe the desired placement. The groups change their voters later, one at a time. The
//! records alone therefore do not show whether a removal is safe: some replicas have no vote yet, and others
//! still have one.

use std::collections::{BTreeMap, BTreeSet};

use odgm_shard_protocol::object::{GroupId, NodeId, ReplicaId};
use serde::{Deserialize, Serialize};

use crate::cluster::error::Refused;
use crate::cluster::map::ClusterMap;
use crate::cluster::{NodeRecord, ReplicaRecord, ShardRecord};

/// The group that stores the cluster's records.
pub const SYSTEM: GroupId = GroupId(0);

/// The voters of a group, as known to its serving replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Votes {
    /// The term of the reporting replica. If two replicas claim to serve, the higher term wins.
    pub term: u64,
    /// One set of voters, or two during a membership change, when each set needs its own majority.
    pub quorums: Vec<Vec<ReplicaRecord>>,
    /// Members that lag far behind in the log or have not responded yet.
    pub behind: Vec<ReplicaId>,
}

/// The state of a group on the reachable nodes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Standing {
    /// The running replicas that are not damaged.
    pub running: BTreeSet<ReplicaRecord>,
    /// `None` if no replica serves the group, and for kinds without voting.
    pub votes: Option<Votes>,
}

/// The nodes and groups that a placement change is checked against.
#[derive(Debug, Clone, Copy)]
pub struct PlacementLimits<'a> {
    /// The nodes that are currently reachable.
    pub present: &'a BTreeSet<NodeId>,
    /// The groups as reported by those nodes.
    pub groups: &'a BTreeMap<GroupId, Standing>,
    /// `limits.replicas_per_node`.
    pub replicas_per_node: usize,
}

/// Checks that a node may hold this number of replicas.
pub(super) fn check_replica_limit(
    node: &NodeRecord,
    replicas: usize,
    replicas_per_node: usize,
) -> Result<(), Refused> {
    if replicas <= replicas_per_node {
        return Ok(());
    }
    Err(Refused::Quota(format!(
        "node {} would hold {replicas} replicas, limits.replicas_per_node is {replicas_per_node}",
        node.name
    )))
}

fn is_majority(some: usize, all: usize) -> bool {
    2 * some > all
}

impl PlacementLimits<'_> {
    /// Checks that a majority of these prospective voters is reachable.
    pub(super) fn has_majority(&self, what: &str, nodes: &[NodeId]) -> Result<(), Refused> {
        let present = nodes.iter().filter(|node| self.present.contains(node)).count();
        if is_majority(present, nodes.len()) {
            return Ok(());
        }
        let count = nodes.len();
        Err(Refused::NotNow(format!(
            "{what} would depend on {count} nodes of which {present} are present: wait for the others"
        )))
    }

    fn votes(&self, group: GroupId) -> Option<&Votes> {
        self.groups.get(&group)?.votes.as_ref()
    }

    /// A leader does not notice that an idle follower has failed, so the follower's node must report it as running.
    fn counts(&self, group: GroupId, voter: &ReplicaRecord) -> bool {
        let runs = self.groups.get(&group).is_some_and(|standing| standing.running.contains(voter));
        runs && self.present.contains(&voter.node)
            && self.votes(group).is_none_or(|votes| !votes.behind.contains(&voter.replica))
    }

    /// Checks that a Raft group can change its voters now, which requires a majority of the current voters.
    pub(super) fn can_change(&self, map: &ClusterMap, what: &str, group: GroupId) -> Result<(), Refused> {
        let Some(votes) = self.votes(group) else {
            return Err(Refused::NotNow(format!(
                "no replica is serving {what}: wait until one does, or start the nodes that are down"
            )));
        };
        for voters in &votes.quorums {
            let ready = voters.iter().filter(|voter| self.counts(group, voter)).count();
            if !is_majority(ready, voters.len()) {
                let nodes: Vec<String> = voters.iter().map(|voter| map.name_of(voter.node)).collect();
                return Err(Refused::NotNow(format!(
                    "{what} has voters on {}, of which {ready} are present and have caught up: wait for the others",
                    nodes.join(", ")
                )));
            }
        }
        Ok(())
    }

    /// Checks that a group keeps its majority if this node stops immediately, together with the nodes that
    /// were removed or replaced earlier: an operator may stop the process of a removed node. A group with one
    /// or two voters needs all of them, so the node must stay until its votes have moved.
    pub(super) fn may_leave(
        &self,
        map: &ClusterMap,
        what: &str,
        group: GroupId,
        node: NodeId,
    ) -> Result<(), Refused> {
        // Without a leader to ask, the records name the voters.
        let placed = map
            .placed()
            .filter(|placed| placed.shard.group == group)
            .map(|placed| placed.shard.replicas.clone());
        let quorums = self.votes(group).map_or_else(|| placed.collect(), |votes| votes.quorums.clone());
        for voters in quorums.iter().filter(|voters| voters.iter().any(|voter| voter.node == node)) {
            let others: Vec<&ReplicaRecord> = voters.iter().filter(|voter| voter.node != node).collect();
            let stays = |voter: &&&ReplicaRecord| map.nodes.contains_key(&voter.node);
            let staying = others.iter().filter(stays).filter(|voter| self.counts(group, voter)).count();
            let is_kept = if others.len() < 2 {
                others.iter().all(|voter| stays(&voter))
            } else {
                is_majority(staying, voters.len())
            };
            if is_kept {
                continue;
            }
            if !others.iter().all(|voter| stays(&voter)) {
                return Err(leaving(what));
            }
            let missing = others.iter().filter(|voter| !self.counts(group, voter));
            let missing: Vec<String> = missing.map(|voter| map.name_of(voter.node)).collect();
            let (missing, node) = (missing.join(" and "), map.name_of(node));
            if self.votes(group).is_none() {
                return Err(Refused::NotNow(format!(
                    "{what} has no majority without {node}, because its replica on {missing} is unreachable or \
                     damaged: start one of these nodes with its data directory. If all are lost, back up the \
                     collection with `odgm backup --data` and delete it"
                )));
            }
            return Err(Refused::NotNow(format!(
                "{what} would lose its majority without {node} while {missing} is unreachable or has not \
                 caught up: wait for it, or remove or replace it first if it is permanently lost"
            )));
        }
        Ok(())
    }

    /// Like [`PlacementLimits::may_leave`], for divergent kinds: a leaving replica may still be sending its
    /// entries to this node.
    pub(super) fn may_leave_divergent(
        &self,
        map: &ClusterMap,
        what: &str,
        shard: &ShardRecord,
        node: NodeId,
    ) -> Result<(), Refused> {
        let Some(standing) = self.groups.get(&shard.group) else { return Ok(()) };
        let holds = shard.replicas.iter().any(|replica| replica.node == node);
        let mut others = standing.running.iter().filter(|replica| replica.node != node);
        if holds && others.any(|replica| !map.nodes.contains_key(&replica.node)) {
            return Err(leaving(what));
        }
        Ok(())
    }
}

fn leaving(what: &str) -> Refused {
    Refused::NotNow(format!(
        "{what} still depends on a node that was removed or replaced before: wait until `odgm node list` \
         shows no leaving node"
    ))
}

/// Returns whether a group may change its voters to `next`. All new voters and a majority of the whole set
/// must be ready, so that the change completes and the group can write afterwards.
pub fn can_take_over(
    present: &BTreeSet<ReplicaRecord>,
    next: &BTreeSet<ReplicaRecord>,
    is_ready: impl Fn(&ReplicaRecord) -> bool,
) -> bool {
    let ready = next.iter().filter(|replica| is_ready(replica)).count();
    next.difference(present).all(&is_ready) && is_majority(ready, next.len())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::cluster::moves::{drain_node, may_replace, remove_node};
    use crate::cluster::transaction::tests::{apply, map, spec};
    use crate::cluster::transaction::{create_collection, update_collection};
    use crate::cluster::{CollectionSpec, Replication, membership};
    use proptest::prelude::*;

    /// The state reported by the nodes.
    pub(in crate::cluster) struct Seen {
        pub(in crate::cluster) present: BTreeSet<NodeId>,
        pub(in crate::cluster) groups: BTreeMap<GroupId, Standing>,
    }

    impl Seen {
        pub(in crate::cluster) fn limits(&self) -> PlacementLimits<'_> {
            PlacementLimits { present: &self.present, groups: &self.groups, replicas_per_node: 256 }
        }
    }

    fn standing(voters: &[ReplicaRecord]) -> Standing {
        let votes = Votes { term: 1, quorums: vec![voters.to_vec()], behind: Vec::new() };
        Standing { running: voters.iter().copied().collect(), votes: Some(votes) }
    }

    /// Returns a state in which every group matches the records.
    pub(in crate::cluster) fn seen(map: &ClusterMap, present: &BTreeSet<NodeId>) -> Seen {
        let shards = map.shards().map(|(.., shard)| (shard.group, standing(&shard.replicas)));
        let groups = shards.chain([(SYSTEM, standing(&map.system_replicas()))]).collect();
        Seen { present: present.clone(), groups }
    }

    fn nodes(count: u64) -> BTreeSet<NodeId> {
        (1..=count).map(|n| NodeId(n * 1000)).collect()
    }

    fn with(map: &mut ClusterMap, name: &str, replicas: u32, replication: Replication) {
        let spec = CollectionSpec { replication, ..spec(name, 8, replicas) };
        let create = create_collection(map, &spec, [7; 16], 256).unwrap();
        apply(map, create);
    }

    #[test]
    fn second_node_waits_until_the_votes_of_the_first_have_moved() {
        let (mut map, all) = (map(5), nodes(5));
        with(&mut map, "a", 3, Replication::Raft);
        let before = seen(&map, &all);
        let operation = remove_node(&map, "n5", &before.limits()).unwrap();
        apply(&mut map, operation);
        // The records no longer list the old replicas, but the groups still do.
        let refused = remove_node(&map, "n4", &before.limits()).unwrap_err();
        assert!(
            matches!(&refused, Refused::NotNow(why) if why.contains("removed or replaced before")),
            "{refused}"
        );
        assert!(may_replace(&map, "n4", &before.limits()).is_err());
        assert!(remove_node(&map, "n4", &seen(&map, &all).limits()).is_ok());
    }

    #[test]
    fn group_that_is_unserved_or_lacks_ready_voters_is_unchanged() {
        let (mut map, all) = (map(4), nodes(4));
        with(&mut map, "a", 3, Replication::Raft);
        let mut unserved = seen(&map, &all);
        unserved.groups.iter_mut().filter(|(group, _)| **group != SYSTEM).for_each(|(_, at)| at.votes = None);
        let refused = drain_node(&map, "n1", true, &unserved.limits()).unwrap_err().to_string();
        assert!(refused.contains("no replica is serving partition"), "{refused}");
        let mut behind = seen(&map, &all);
        for votes in behind.groups.values_mut().filter_map(|at| at.votes.as_mut()) {
            votes.behind = votes.quorums[0][1..].iter().map(|voter| voter.replica).collect();
        }
        let refused = drain_node(&map, "n1", true, &behind.limits()).unwrap_err().to_string();
        assert!(refused.contains("of which 1 are present and have caught up"), "{refused}");
    }

    #[test]
    fn a_divergent_replica_stays_while_another_one_hands_its_writes_over() {
        let (mut map, all) = (map(4), nodes(4));
        with(&mut map, "a", 2, Replication::Mst);
        let before = seen(&map, &all);
        let operation = remove_node(&map, "n4", &before.limits()).unwrap();
        apply(&mut map, operation);
        let mut now = seen(&map, &all);
        for (group, at) in &mut now.groups {
            at.running.extend(&before.groups[group].running);
        }
        let refused = (1..=3).filter(|n| remove_node(&map, &format!("n{n}"), &now.limits()).is_err()).count();
        assert!(refused > 0);
        assert!((1..=3).all(|n| remove_node(&map, &format!("n{n}"), &seen(&map, &all).limits()).is_ok()));
    }

    #[test]
    fn voters_change_only_to_a_set_that_can_make_progress() {
        let replica = |n| ReplicaRecord { replica: ReplicaId(n), node: NodeId(n) };
        let set = |of: &[u64]| of.iter().map(|n| replica(*n)).collect::<BTreeSet<_>>();
        let change = |to: &[u64], ready: &[u64]| {
            can_take_over(&set(&[1, 2, 3]), &set(to), |replica| ready.contains(&replica.node.0))
        };
        assert!(change(&[1, 2, 4], &[1, 4]));
        assert!(!change(&[1, 2, 4], &[1, 2]));
        assert!(!change(&[4], &[1, 2, 3]));
        assert!(!change(&[1, 2], &[1]));
    }

    /// A cluster whose groups follow the records step by step while operators make further changes.
    struct World {
        map: ClusterMap,
        voters: BTreeMap<GroupId, BTreeSet<ReplicaRecord>>,
        away: BTreeSet<NodeId>,
    }

    impl World {
        fn wanted(&self) -> BTreeMap<GroupId, Vec<ReplicaRecord>> {
            let shards = self.map.shards().map(|(.., shard)| (shard.group, shard.replicas.clone()));
            shards.chain([(SYSTEM, self.map.system_replicas())]).collect()
        }

        fn runs(&self, node: NodeId) -> bool {
            !self.away.contains(&node)
        }

        fn seen(&self) -> Seen {
            let present = nodes(6).into_iter().filter(|node| self.runs(*node)).collect();
            let served = |voters: &BTreeSet<ReplicaRecord>| {
                is_majority(voters.iter().filter(|voter| self.runs(voter.node)).count(), voters.len())
            };
            let groups = self.voters.iter().map(|(group, voters)| {
                let mut at = standing(&voters.iter().copied().collect::<Vec<_>>());
                at.votes = at.votes.filter(|_| served(voters));
                (*group, at)
            });
            Seen { present, groups: groups.collect() }
        }

        /// Performs one voter change in one group, if the change can complete.
        fn follow(&mut self, choice: usize) {
            let wanted = self.wanted();
            let moving: Vec<_> = wanted
                .iter()
                .map(|(group, wanted)| (*group, wanted.iter().copied().collect::<BTreeSet<_>>()))
                .filter(|(group, wanted)| self.voters[group] != *wanted)
                .collect();
            let Some((group, next)) = moving.get(choice % moving.len().max(1)) else { return };
            let present = self.voters[group].clone();
            let votes = self.seen().groups[group].votes.is_some();
            if votes && can_take_over(&present, next, |replica| self.runs(replica.node)) {
                self.voters.insert(*group, next.clone());
            }
        }

        /// A leaving node may be stopped as soon as the operator is told that it was removed.
        fn can_spare(&self, node: NodeId) -> bool {
            let votes = |voters: &&BTreeSet<ReplicaRecord>| {
                voters.len() > 2 && voters.iter().any(|voter| voter.node == node)
            };
            self.voters.values().filter(votes).all(|voters| {
                let counted = |voter: &&ReplicaRecord| {
                    self.runs(voter.node) && self.map.nodes.contains_key(&voter.node)
                };
                is_majority(voters.iter().filter(counted).count(), voters.len())
            })
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Runs removals, drains and replica count changes in sequence, at any point during the earlier
        /// moves, with at most one node down at a time.
        #[test]
        fn no_sequence_of_changes_loses_the_majority(
            steps in proptest::collection::vec((0..8_u8, 0..64_usize), 1..60),
        ) {
            let mut map = map(6);
            with(&mut map, "three", 3, Replication::Raft);
            with(&mut map, "one", 1, Replication::Raft);
            let mut world = World { map, voters: BTreeMap::new(), away: BTreeSet::new() };
            let wanted = world.wanted();
            world.voters = wanted.into_iter().map(|(group, all)| (group, all.into_iter().collect())).collect();
            for (what, choice) in steps {
                let (seen, name) = (world.seen(), format!("n{}", choice % 6 + 1));
                let three = odgm_shard_protocol::object::CollectionName::parse("three").unwrap();
                let operation = match what {
                    0 => remove_node(&world.map, &name, &seen.limits()),
                    1 => drain_node(&world.map, &name, choice % 2 == 0, &seen.limits()),
                    2 => {
                        let update = serde_json::from_value(serde_json::json!({"replicas": 3 + choice % 2}));
                        update_collection(&world.map, &three, update.unwrap(), &seen.limits())
                    }
                    3 => {
                        let away = NodeId((choice as u64 % 6 + 1) * 1000);
                        let is_back = !world.away.is_empty();
                        world.away = (!is_back).then_some(away).into_iter().collect();
                        continue;
                    }
                    _ => {
                        world.follow(choice);
                        continue;
                    }
                };
                if let Ok(operation) = operation {
                    let node = world.map.node_named(&name).map(|node| node.id);
                    apply(&mut world.map, operation);
                    let removed = node.filter(|_| what == 0);
                    prop_assert!(removed.is_none_or(|node| world.can_spare(node)), "after the removal of {name}");
                }
            }
            world.away.clear();
            for choice in 0..200 {
                world.follow(choice);
            }
            for (group, wanted) in world.wanted() {
                prop_assert_eq!(&world.voters[&group], &wanted.iter().copied().collect::<BTreeSet<_>>());
                prop_assert_eq!(membership::next_step(&wanted, &wanted, &[]), None);
            }
        }
    }

    #[test]
    fn a_node_stays_while_a_shard_needs_it_beside_a_damaged_replica_with_or_without_a_leader() {
        let mut map = map(3);
        with(&mut map, "a", 3, Replication::Raft);
        let mut now = seen(&map, &nodes(3));
        now.groups.get_mut(&GroupId(1)).unwrap().running.retain(|replica| replica.node != NodeId(2000));
        for _ in 0..2 {
            assert!(
                may_replace(&map, "n3", &now.limits())
                    .unwrap_err()
                    .to_string()
                    .contains("majority without n3")
            );
            assert!(may_replace(&map, "n2", &now.limits()).is_ok());
            now.groups.get_mut(&GroupId(1)).unwrap().votes = None;
        }
    }
}
