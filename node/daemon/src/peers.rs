//! Requests between nodes, apart from the replication of shards.

pub(crate) mod check;
pub(crate) mod messages;
pub(crate) mod reports;
pub(crate) mod silence;
