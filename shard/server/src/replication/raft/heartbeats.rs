//! How a leader stays in contact with its followers, and the lease that their replies give it.

pub(crate) mod clocks;
pub(crate) mod group;
pub(crate) mod lease;
pub(crate) mod node;
pub(crate) mod older_nodes;
pub(crate) mod replies;
pub(crate) mod rounds;
