//! The three storage layers of a replica, as openraft uses them, and their disk space.

pub(crate) mod admission;
mod builder;
pub(crate) mod checkpoint_space;
pub(crate) mod compaction;
pub(super) mod download;
pub(crate) mod growth;
pub(crate) mod log;
pub(crate) mod pull;
mod replica_state;
pub(crate) mod snapshot;
pub(crate) mod state_machine;
#[cfg(test)]
mod suite;
pub(crate) mod unapplied;
