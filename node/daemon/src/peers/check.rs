//! The messages of a consistency check. Earlier versions reject them as unknown.

use odgm_shard_protocol::object::ReplicaId;
use odgm_shard_server::state::Position;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::reports::consistency::Report;

/// How much CPU time a digest may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Pace {
    /// One thread, without pauses.
    Full,
    /// A tenth of one thread.
    Background,
}

/// A request to the replica of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CheckRequest {
    /// Pins the current view, and the views at subsequent markers.
    Pin { check: Uuid, replica: ReplicaId, version: u32 },
    /// Computes the digest at this position. Repeated until the digest is ready.
    Digest { check: Uuid, position: Position, pace: Pace },
    /// Returns the root of the replica's Merkle search tree.
    Root,
    /// The check is finished. `rid` is the id of the operator's request, if any.
    Finished { check: Uuid, rid: Option<String>, report: Report },
}

/// The reply to a [`CheckRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CheckReply {
    /// The position of the pinned view.
    Position(Position),
    /// The replica is quarantined.
    Quarantined,
    /// The digest is not complete yet.
    Pending,
    /// The digest, or the root.
    Digest { digest: String, revision: u64 },
    /// The data cannot be read.
    Damaged(String),
    /// The request was executed.
    Done,
    /// The request was not executed.
    Refused(String),
}
