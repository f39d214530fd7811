//! Records the [copies](super::copies) of a refilling replica, and asks for those that it lacks.

use std::sync::atomic::Ordering;

use odgm_shard_protocol::object::NodeId;
use odgm_storage::unpoisoned::Unpoisoned;

use super::context::MstContext;
use super::message::{Request, encode};
use crate::cluster::ReplicaRecord;

impl MstContext {
    /// A replica is listed as refilling only just before it starts, so ask both before and after an exchange.
    pub(super) fn is_full(&self, node: NodeId) -> bool {
        self.router.liveness.statuses().is_refilling(node, self.group) == Some(false)
    }

    pub(super) fn node(&self) -> NodeId {
        NodeId(self.router.links().me().0)
    }

    /// Returns whether this replica and another are full.
    pub(super) fn are_full(&self, other: ReplicaRecord) -> [bool; 2] {
        [self.node(), other.node].map(|node| self.is_full(node))
    }

    /// Records a complete exchange on both sides. `before` is the result of [`MstContext::are_full`] at its start.
    pub(super) fn note_copy(&self, other: ReplicaRecord, before: [bool; 2]) {
        self.copies.lock().unpoisoned().add(other.replica, before[1] && self.is_full(other.node));
        if self.router.liveness.statuses().is_refilling(other.node, self.group) == Some(true) {
            // If this is lost, the other replica asks for another exchange.
            let copied = encode(&Request::Copied { is_full: before[0] });
            let _ = self.router.send(other.node, self.route(other.replica), &copied);
        }
    }

    pub(super) fn complete_refill(&self) -> bool {
        let (statuses, others) = (self.router.liveness.statuses(), self.others());
        let is_placed =
            |node| self.router.links().me().0 == node || others.iter().any(|it| it.node.0 == node);
        let mut holders = statuses.valid().filter(|(_, status)| status.holding.contains(&self.group));
        let mut copies = self.copies.lock().unpoisoned();
        // A replica that has left the placement has yet to give its entries to one of the others.
        if holders.any(|(node, _)| !is_placed(node.0)) && copies.forget_partial() {
            return false;
        }
        // Earlier versions report no exchanges.
        if copies.suffice(&others) || !self.may_hand_over.load(Ordering::Relaxed) {
            return true;
        }
        let useful = others.iter().filter(|other| !copies.has(other) || self.is_full(other.node));
        self.pending_exchanges.lock().unpoisoned().extend(useful.map(|other| other.replica));
        false
    }
}
