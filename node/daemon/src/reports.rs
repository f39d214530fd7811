//! What a node reports to other nodes and to operators, as plain data. Nothing here observes the node.

pub(crate) mod applications;
pub(crate) mod clients;
pub mod consistency;
pub mod fleet;
pub mod mirrors;
pub mod overview;
pub(crate) mod progress;
pub(crate) mod readiness;
pub mod report;
pub(crate) mod timeline;
pub(crate) mod writes;
