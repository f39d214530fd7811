//! Cluster membership of this node: how it joins and leaves, and how it detects duplicates and other clusters.

pub(crate) mod bootstrap;
pub(crate) mod names;
pub(crate) mod removal;
pub(crate) mod restore_status;
pub(crate) mod survey;
pub(crate) mod upgrade;

pub use crate::directory::identity;
