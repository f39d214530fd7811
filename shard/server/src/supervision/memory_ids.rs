//! Tells a restart that loses a partition in memory from one that its other replicas survive.
//!
//! A replica that is not refilling takes the id that the others have in their statuses, or draws one if they have none.
//! Replicas that draw at the same time agree on the lowest.

use std::collections::{BTreeMap, BTreeSet};

use odgm_shard_protocol::object::{GroupId, NodeId};

use super::supervisor::Supervisor;
use crate::liveness::Statuses;
use crate::runtime::Runtime;

impl<R: Runtime> Supervisor<R> {
    /// Has an id found for a replica that is only in memory, and is about to start. Call it after a refill has begun.
    pub fn identify_memory(&self, group: GroupId) {
        self.mst_router.liveness.update(|own| _ = own.memory_ids.insert(group, None));
    }

    /// Keeps the ids of this node up to date. Never completes.
    pub(super) async fn agree_on_memory_ids(&self) {
        let liveness = &self.mst_router.liveness;
        let mut changes = liveness.statuses.subscribe();
        loop {
            let ids = next_ids(&changes.borrow_and_update(), self.me(), R::random);
            if !ids.is_empty() {
                let assigned = BTreeSet::from_iter(self.host.assigned().into_iter().map(|it| it.group));
                liveness.update(|own| {
                    own.memory_ids.extend(ids);
                    own.memory_ids.retain(|group, _| assigned.contains(group));
                });
            }
            let _ = changes.changed().await;
        }
    }
}

/// Returns the ids for the replicas in memory of a node.
fn next_ids(statuses: &Statuses, node: NodeId, draw: fn() -> u64) -> BTreeMap<GroupId, Option<u64>> {
    let Some((_, own)) = statuses.valid().find(|(other, _)| *other == node) else { return BTreeMap::new() };
    let id =
        |group| (!own.refilling.contains(&group)).then(|| statuses.memory_id(group).unwrap_or_else(draw));
    own.memory_ids.keys().map(|group| (*group, id(*group))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::liveness::NodeStatus;

    #[test]
    fn a_full_replica_inherits_the_lowest_id_or_draws_one() {
        let group = GroupId(5);
        let next = |ids: &[Option<u64>], is_refilling: bool| {
            let mut statuses = Statuses::default();
            for (node, id) in (0..).zip(ids) {
                let refilling = BTreeSet::from_iter(is_refilling.then_some(group));
                let status =
                    NodeStatus { memory_ids: [(group, *id)].into(), refilling, ..NodeStatus::default() };
                statuses.record(NodeId(node), 1, status);
            }
            next_ids(&statuses, NodeId(0), || 1)[&group]
        };
        assert_eq!(next(&[None, Some(7)], true), None);
        assert_eq!(next(&[None, Some(7)], false), Some(7));
        assert_eq!(next(&[None, None], false), Some(1));
        assert_eq!(next(&[Some(8), None], false), Some(8));
        assert_eq!(next(&[Some(8), Some(9), Some(7)], false), Some(7));
    }
}
