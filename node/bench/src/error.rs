//! Why a benchmark failed.

use odgm_shard_client::ClientError;

/// Why a benchmark failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A request failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// No session could be opened.
    #[error("unreachable: {0}")]
    Unreachable(odgm_transport::Error),
    /// The benchmark could not be set up, or one of its checks failed.
    #[error("{0}")]
    Failed(String),
    /// The arguments are invalid.
    #[error("{0}")]
    Usage(String),
}
