//! The error type of this crate. There is one variant for each case that callers handle differently.

use std::time::Duration;

use odgm_shard_protocol::object::NodeId;
use odgm_shard_protocol::protocol::{Code, Refusal};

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

/// Converts an error into a refusal for a client. The code that logs an `INTERNAL` error must still set its
/// id. Paths and peers are not disclosed to the client.
impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        match error {
            Error::NotLeader { .. } => Refusal::new(Code::NotLeader, "another replica serves this partition"),
            // Omit the prefix: the code already identifies the kind of error.
            Error::Busy(message) => Refusal::new(Code::Busy, message),
            Error::Unavailable(message) => Refusal::new(Code::Unavailable, message),
            Error::Timeout(_) => Refusal::new(Code::Timeout, error.to_string()),
            Error::Invalid(message) => Refusal::parameter(message),
            Error::Unsupported(message) => Refusal::new(Code::Unsupported, message),
            Error::Storage(error) if odgm_storage::composite::is_damage(&error) => Refusal::new(
                Code::Internal,
                "the stored data is damaged: unless another replica replaces it, stop the node and run `odgm doctor --data DIR --repair`",
            ),
            Error::Storage(_) | Error::Transport(_) | Error::Internal(_) => {
                Refusal::new(Code::Internal, "internal error")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_map_to_their_codes() {
        for (error, expected) in [
            (Error::NotLeader { serving: None }, Code::NotLeader),
            (Error::Busy("x"), Code::Busy),
            (Error::Unavailable("x".into()), Code::Unavailable),
            (Error::Timeout(std::time::Duration::from_secs(1)), Code::Timeout),
            (Error::Invalid("x".into()), Code::InvalidParameter),
            (Error::Unsupported("x".into()), Code::Unsupported),
            (Error::Internal("/secret/path".into()), Code::Internal),
        ] {
            let refusal = Refusal::from(error);
            assert_eq!(refusal.code, expected);
            assert!(!refusal.message.contains("secret"));
        }
    }
}
