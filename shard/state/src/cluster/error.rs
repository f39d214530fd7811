//! Errors for invalid collection specifications and refused cluster changes.

/// Why a collection specification was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    /// A value is invalid.
    #[error("{0}")]
    Invalid(String),
}

/// Why a change of the cluster was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// No collection has this name.
    #[error("no collection {0:?}")]
    NoCollection(String),
    /// The named item does not exist.
    #[error("{0} not found")]
    NotFound(String),
    /// The item to create already exists.
    #[error("{0} already exists")]
    Exists(String),
    /// A limit of the cluster is reached.
    #[error("{0}")]
    Quota(String),
    /// A node is down and a shard would lose its majority, or a node runs a version that cannot read the
    /// change.
    #[error("{0}")]
    NotNow(String),
    /// The cluster is not bootstrapped, or this node does not know of it yet.
    #[error("the cluster is not bootstrapped yet")]
    NotBootstrapped,
}

impl From<SpecError> for Refused {
    fn from(error: SpecError) -> Self {
        Refused::Invalid(error.to_string())
    }
}
