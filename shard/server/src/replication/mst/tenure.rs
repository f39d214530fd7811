//! Applies the [role](super::role) of a divergent replica.

use std::sync::atomic::Ordering;

use odgm_shard_protocol::object::NodeId;
use odgm_storage::unpoisoned::Unpoisoned;
use tokio_util::sync::CancellationToken;

use super::context::MstContext;
use super::role::{self, Handicap, RoleFacts, Server, Tenure, Witnessed};
use crate::Error;
use crate::cluster::ReplicaRecord;
use crate::planted::{Bug, planted};
use crate::replication::{Role, ShardStatus};
use crate::state::Position;

/// Why the role is decided again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// The placement or a node may have changed.
    Facts,
    /// The last step of a hand-over begins.
    Closed,
    /// This node has handed the partition over.
    TookOver(NodeId),
    /// The replica gives the partition up, to this node if that is known to serve it.
    Resigned(Option<NodeId>),
}

impl MstContext {
    pub(super) fn update_role(&self) {
        self.decide_role(Cause::Facts);
    }

    pub(super) fn decide_role(&self, cause: Cause) {
        let mut tenure = self.tenure.lock().unpoisoned();
        if self.has_failed() {
            return;
        }
        let (router, placement) = (&self.router, self.placement.lock().unpoisoned().clone());
        let (me, statuses) = (NodeId(router.links().me().0), router.liveness.statuses());
        let hands_over = self.may_hand_over.load(Ordering::Relaxed) && router.held.receiver_count() > 0;
        let is_placed = placement.iter().any(|record| record.replica == self.me);
        let witnessed = |node, holds| Witnessed { node, holds, round: statuses.round() };
        let (mut holds, before) = (hands_over && tenure.server.held().is_some(), tenure.server);
        match cause {
            Cause::Facts => {}
            Cause::Closed => tenure.is_closed = true,
            // A replica that has left the placement may have pushed its last entries already.
            Cause::TookOver(from) => (holds, tenure.witnessed) = (is_placed, Some(witnessed(from, false))),
            Cause::Resigned(to) => {
                (holds, tenure.is_closed, tenure.witnessed) =
                    (false, false, to.map(|to| witnessed(to, true)));
            }
        }
        let others = statuses.valid().filter(|(node, it)| *node != me && it.holding.contains(&self.group));
        let mut holders = others.map(|(node, _)| node).chain(holds.then_some(me)).collect();
        tenure.witnessed.take_if(|witnessed| !witnessed.correct(&mut holders, statuses.round()));
        holders.retain(|node| router.sees(*node) && !router.is_withdrawn(*node, self.group));
        let reachable = placement.iter().filter(|record| router.sees(record.node));
        let is_cut_off = reachable.clone().count() < placement.len() || router.misses_former(self.group);
        self.cut_off.lock().unpoisoned().update(is_cut_off, (self.uptime)());
        let is_refilling = |node| statuses.is_refilling(node, self.group) == Some(true);
        let has_source = reachable.clone().map(|it| &it.node).chain(&holders).any(|it| !is_refilling(*it));
        let handicap = |node| Handicap {
            is_withdrawn: router.is_withdrawn(node, self.group),
            is_leaving: hands_over && statuses.valid().any(|(id, status)| id == node && status.leaving),
            is_refilling: hands_over && has_source && is_refilling(node),
            is_removed: !placement.iter().any(|record| record.node == node),
            is_avoided: router.is_avoided(node),
        };
        let holders = holders.iter().map(|node| (*node, handicap(*node))).collect();
        let reachable = reachable.map(|record| (*record, handicap(record.node))).collect();
        tenure.server =
            role::server(ReplicaRecord { replica: self.me, node: me }, RoleFacts { reachable, holders });
        tenure.is_handicapped = !is_placed || handicap(me) != Handicap::default();

        let (role, serving) = match tenure.server {
            Server::Me { .. } if tenure.is_closed => (Role::Following, Some(me)),
            Server::Me { .. } => (Role::Serving, Some(me)),
            Server::Yielding { to: node } | Server::Other { node, .. } => (Role::Following, Some(node)),
            Server::Nobody => (Role::Leaderless, None),
        };
        let has_yielded = matches!(before, Server::Yielding { .. }) && tenure.server != before;
        self.set_superseded(handicap(me).is_withdrawn && role == Role::Following);
        let voters: Vec<_> = placement.iter().map(|record| (record.replica, record.node)).collect();
        self.status.send_if_modified(|status| {
            let changed =
                has_yielded || (status.role, status.serving, &status.voters) != (role, serving, &voters);
            if changed {
                // An empty shard also has a valid state.
                let applied = status.applied.or(Some(Position { term: 0, index: 0 }));
                *status = ShardStatus { role, serving, voters, applied, ..status.clone() };
            }
            changed
        });
        router.hold(self.group, tenure.server.held().filter(|_| hands_over));
    }

    /// Ends the replica's part in serving the partition.
    pub(super) fn set_stopped(&self, failure: Option<&Error>) {
        let mut tenure = self.tenure.lock().unpoisoned();
        *tenure = Tenure::default();
        // A later replica of the group may hold the partition by now.
        if !self.has_failed() {
            self.router.hold(self.group, None);
        }
        self.status.send_modify(|status| {
            (status.role, status.serving) = (Role::Stopped, None);
            status.failure = status.failure.take().or_else(|| failure.map(Error::to_string));
        });
    }

    fn set_superseded(&self, is_superseded: bool) {
        let mut superseded = self.superseded.lock().unpoisoned();
        if is_superseded && !planted(Bug::RunSupersededCommands) {
            superseded.cancel();
        } else if superseded.is_cancelled() {
            *superseded = CancellationToken::new();
        }
    }
}
