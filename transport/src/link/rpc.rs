//! Typed requests between nodes: see [`Links::ask`](super::Links::ask).
//!
//! On the wire, a link's refusal is text. The texts that callers act on are part of the protocol of all released
//! versions, and only this file knows them.

use std::time::Duration;

use bytes::Bytes;
use uuid::Uuid;

use super::class::Class;
use crate::Error;

pub(super) const UNSUPPORTED: &str = "a message that this build does not understand";
pub(super) const DROPPED: &str = "the request was dropped";
/// Followed by the id of the cluster.
pub(super) const OTHER_CLUSTER: &str = "another cluster: ";

/// A request that one node sends to another.
pub trait Rpc {
    /// The reply to a request that was accepted.
    type Reply;

    /// Returns the message, including the byte that names its family.
    fn encode(&self) -> Bytes;

    /// Decodes the response.
    ///
    /// # Errors
    /// [`RpcError::Malformed`], or [`RpcError::Rejected`] if the response says so.
    fn decode_reply(response: &[u8]) -> Result<Self::Reply, RpcError>;

    /// Returns the class and the timeout, given the size of the message.
    fn delivery(&self, message_bytes: usize) -> (Class, Duration);
}

/// Why a request has no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    /// The node understood the request and rejected it.
    #[error("{0}")]
    Rejected(String),
    /// The node knows the family of the message, but not this request.
    #[error("the node runs a version that does not support this request")]
    Unsupported,
    /// No handler took the request: the node does not know its family, or a queue was full.
    #[error("the node dropped the request")]
    Dropped,
    /// The node belongs to the cluster with this id.
    #[error("the node belongs to another cluster, {0}")]
    OtherCluster(Uuid),
    /// The response cannot be decoded, or does not belong to this kind of request.
    #[error("the node sent a malformed reply")]
    Malformed,
    /// The request or its response was not delivered. The request may have been executed.
    #[error(transparent)]
    Undelivered(Error),
}

impl From<Error> for RpcError {
    fn from(error: Error) -> Self {
        let Error::Refused(reason) = &error else { return RpcError::Undelivered(error) };
        match (reason.as_str(), reason.strip_prefix(OTHER_CLUSTER).map(Uuid::try_parse)) {
            (UNSUPPORTED, _) => RpcError::Unsupported,
            (DROPPED, _) => RpcError::Dropped,
            (_, Some(Ok(cluster))) => RpcError::OtherCluster(cluster),
            _ => RpcError::Undelivered(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_of_released_versions_are_recognized() {
        let refused = |reason: &str| Error::Refused(reason.to_owned());
        let other = RpcError::OtherCluster(Uuid::from_u128(7));
        for (reason, expected) in [
            ("a message that this build does not understand", RpcError::Unsupported),
            ("the request was dropped", RpcError::Dropped),
            ("another cluster: 00000000-0000-0000-0000-000000000007", other),
        ] {
            assert_eq!(RpcError::from(refused(reason)), expected);
        }
        for error in [refused("the node is starting"), refused("another cluster: x"), Error::Unreachable(1)] {
            assert_eq!(RpcError::from(error.clone()), RpcError::Undelivered(error));
        }
    }
}
