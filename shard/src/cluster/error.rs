//! Why a description of a collection, or a change of the cluster, is refused.

/// Why a description was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    /// A value is impossible.
    #[error("{0}")]
    Invalid(String),
}

/// Why a change of the cluster was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The request is wrong.
    #[error("{0}")]
    Invalid(String),
    /// No collection of the name.
    #[error("no collection {0:?}")]
    NoCollection(String),
    /// What was named does not exist.
    #[error("{0} not found")]
    NotFound(String),
    /// What is to be made exists.
    #[error("{0} exists already")]
    Exists(String),
    /// A limit of the cluster is reached.
    #[error("{0}")]
    Quota(String),
    /// A node is away, and a shard would be left without a majority; or a node runs a version that can't read it.
    #[error("{0}")]
    NotNow(String),
    /// The cluster is not made, or not known here yet.
    #[error("the cluster is not bootstrapped yet")]
    NotBootstrapped,
}

impl From<SpecError> for Refused {
    fn from(error: SpecError) -> Self {
        Refused::Invalid(error.to_string())
    }
}
