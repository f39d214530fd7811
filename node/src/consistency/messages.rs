//! The messages of a consistency check and of a rebuild. Earlier versions refuse them as unknown.

use odgm_shard::object::ReplicaId;
use odgm_shard::state::Position;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::report::Report;

/// How much processor time a digest may use.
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
    /// Pin your view, and the views at the markers that follow.
    Pin { check: Uuid, replica: ReplicaId, version: u32 },
    /// Compute the digest at this position. Repeated until it is there.
    Digest { check: Uuid, position: Position, pace: Pace },
    /// Return the root of your Merkle search tree.
    Root,
    /// The check is finished. `rid` is the request id of the operator who asked for it.
    Finished { check: Uuid, rid: Option<String>, report: Report },
    /// To the leader: can the group commit without this replica?
    CanRebuild { replica: ReplicaId },
    /// To the leader: this replica refuses appends now, so write a marker that it lacks.
    WriteMarker { replica: ReplicaId },
    /// To the leader: purge the log up to this marker, so that the replica is sent a snapshot.
    SendSnapshot { replica: ReplicaId, marker: u64 },
}

/// The reply to a [`CheckRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CheckReply {
    /// The position of the pinned view, or of the marker.
    Position(Position),
    /// The replica is quarantined.
    Quarantined,
    /// The digest is not complete yet.
    Pending,
    /// The digest, or the root.
    Digest { digest: String, revision: u64 },
    /// The data cannot be read.
    Damaged(String),
    /// The request is carried out.
    Done,
    /// The request is not carried out.
    Refused(String),
}
