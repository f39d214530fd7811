//! The error type of this crate. There is one variant for each case that callers handle differently.

use std::time::Duration;

use crate::object::NodeId;

/// The result type of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed shard operation. A command whose own condition fails yields an [`crate::state::Outcome`], not an
/// error.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Another replica is serving; the request had no effect.
    #[error("not the leader")]
    NotLeader {
        /// The serving node, if known.
        serving: Option<NodeId>,
    },
    /// A queue or budget is full; the request had no effect.
    #[error("busy: {0}")]
    Busy(&'static str),
    /// There is no quorum or the shard is stopping; the command may or may not have taken effect.
    #[error("unavailable: {0}")]
    Unavailable(String),
    /// No response arrived in time; the command may or may not have taken effect.
    #[error("timed out after {0:?}; outcome unknown")]
    Timeout(Duration),
    /// The request is invalid and had no effect.
    #[error("{0}")]
    Invalid(String),
    /// This kind of collection or this version does not support the request; it had no effect.
    #[error("unsupported: {0}")]
    Unsupported(String),
    /// The storage failed; the shard stops.
    #[error(transparent)]
    Storage(#[from] odgm_storage::Error),
    /// The transport failed.
    #[error(transparent)]
    Transport(#[from] odgm_transport::Error),
    /// An invariant was violated or openraft stopped; the shard stops.
    #[error("internal: {0}")]
    Internal(String),
}
