//! Finds the branches of zenoh's key tree that a closed connection may leave behind, so that the session can prune them.

use std::collections::{BTreeSet, HashMap};

use zenoh_protocol::core::ExprId;
use zenoh_protocol::network::{DeclareBody, NetworkBody, NetworkMessage};

use super::gossip;

/// The key on which a node receives the branches of a connection that it has dialed without its own relay.
pub(crate) const BRANCHES_KEY: &str = "@odgm-branches";
/// Separates branches in a message. No key contains it.
const SEPARATOR: &str = "#";
/// A longer branch is not pruned. With the next limit, a message fits into a batch.
const MAX_BYTES: usize = 512;
const PER_MESSAGE: usize = 16;

/// The parents of the keys to which one side of a connection has assigned ids.
#[derive(Debug, Default)]
pub(super) struct Branches(HashMap<ExprId, String>);

impl Branches {
    pub(super) fn record(&mut self, message: &NetworkBody) {
        let NetworkBody::Declare(declare) = message else { return };
        match &declare.body {
            DeclareBody::DeclareKeyExpr(key) if key.wire_expr.scope == 0 => {
                let parent = key.wire_expr.suffix.rsplit_once('/').filter(|(it, _)| it.len() <= MAX_BYTES);
                self.0.extend(parent.map(|(parent, _)| (key.id, parent.to_owned())));
            }
            DeclareBody::UndeclareKeyExpr(key) => drop(self.0.remove(&key.id)),
            _ => {}
        }
    }

    pub(super) fn distinct(sides: impl IntoIterator<Item = Branches>) -> Vec<String> {
        Vec::from_iter(sides.into_iter().flat_map(|side| side.0.into_values()).collect::<BTreeSet<_>>())
    }
}

/// Returns the messages for such a node.
pub(crate) fn messages(branches: &[String]) -> impl Iterator<Item = NetworkMessage> {
    branches.chunks(PER_MESSAGE).map(|some| gossip::sample(BRANCHES_KEY, some.join(SEPARATOR).into_bytes()))
}

/// Reads the payload of one of those messages.
pub(crate) fn parse(payload: &str) -> impl Iterator<Item = String> {
    payload.split(SEPARATOR).take(PER_MESSAGE).filter(|it| it.len() <= MAX_BYTES).map(str::to_owned)
}
