//! The error type of the transport.

/// Result of a transport call.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A transport error. Anything sent before the error may have arrived.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A key expression that zenoh rejects.
    #[error("invalid key expression {key:?}: {reason}")]
    InvalidKey {
        /// The rejected key expression.
        key: String,
        /// zenoh's reason.
        reason: String,
    },
    /// A configuration that zenoh rejects.
    #[error("invalid zenoh configuration: {0}")]
    Configuration(String),
    /// A file with a certificate or a private key is missing or unusable.
    #[error("{0}")]
    Credentials(String),
    /// A login or a certificate was not accepted, by either side. A retry cannot succeed.
    #[error("{0}")]
    Rejected(String),
    /// No response before the deadline; the outcome is unknown.
    #[error("no response within {0:?}")]
    Timeout(std::time::Duration),
    /// The peer is unknown or no longer present; the outcome of requests in flight is unknown.
    #[error("peer {0} is unreachable")]
    Unreachable(u64),
    /// A bounded queue is full; nothing was sent.
    #[error("the send queue is full")]
    Full,
    /// The message exceeds the size limit; nothing was sent.
    #[error("message of {found} bytes exceeds the limit of {limit}")]
    TooLarge {
        /// Its size.
        found: usize,
        /// The limit.
        limit: usize,
    },
    /// A field is longer than zenoh can encode; nothing was sent.
    #[error("{what} is {found} bytes, exceeding zenoh's limit of {limit}")]
    NotCarried {
        /// The field that is too long.
        what: &'static str,
        /// Its length.
        found: usize,
        /// The maximum length.
        limit: usize,
    },
    /// The peer refused the request, with its reason.
    #[error("refused by the peer: {0}")]
    Refused(String),
    /// The session is closed, or zenoh failed.
    #[error("zenoh session: {0}")]
    Session(String),
}
