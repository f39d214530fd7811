//! Requests between nodes, apart from the replication of shards.

pub(crate) mod handler;
pub(crate) mod messages;
pub(crate) mod reports;
pub(crate) mod silence;
pub(crate) mod system_requests;
