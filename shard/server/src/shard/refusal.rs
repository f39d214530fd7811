//! The refusals of the object shard, in addition to those that the protocol produces itself.

use odgm_shard_protocol::object::NodeId;
use odgm_shard_protocol::protocol::{Code, Refusal};
use uuid::Uuid;

use crate::Error;

pub(super) fn busy(message: &str) -> Refusal {
    Refusal::new(Code::Busy, message)
}

/// Includes the serving node as a hint.
pub(super) fn not_leader(serving: Option<NodeId>) -> Refusal {
    let refused = Refusal::from(Error::NotLeader { serving });
    match serving {
        Some(NodeId(node)) => refused.with("serving", node),
        None => refused,
    }
}

/// Converts an error to a refusal. An internal error is logged with the id that the client receives.
pub(super) fn of(error: Error) -> Refusal {
    if let Error::NotLeader { serving } = error {
        return not_leader(serving);
    }
    let words = error.to_string();
    let refused = Refusal::from(error);
    if refused.code != Code::Internal {
        return refused;
    }
    let id = Uuid::new_v4().simple().to_string();
    tracing::error!(%id, error = %words, "request failed");
    refused.with_id(id)
}
