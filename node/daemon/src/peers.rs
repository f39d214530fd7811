//! Requests between nodes, apart from the replication of shards.

pub(crate) mod check;
pub(crate) mod connections;
pub(crate) mod messages;
