//! Why a node stops on its own.

/// The reason why a node stopped on its own.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The log could not be written or synced, so no further writes are acknowledged.
    #[error("storage failure: {0}")]
    Storage(String),
    /// Another process runs as this node, or the node was replaced or removed.
    #[error("{0}")]
    Identity(String),
    /// A component failed to start.
    #[error("{0}")]
    Start(String),
}
