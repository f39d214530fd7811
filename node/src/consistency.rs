//! The consistency check: compares the replicas of a shard, and rebuilds one that differs from the majority.
//!
//! The serving replica coordinates ([`compare`]), on request or in the [`background`]. Every replica computes a digest
//! at the same log position ([`answer`]), and gets the [`report`]. A replica that the report names is quarantined, and
//! its own node has it rebuilt ([`rebuild`]).

pub(crate) mod answer;
pub(crate) mod background;
pub(crate) mod compare;
mod digest;
pub(crate) mod messages;
pub(crate) mod rebuild;
mod replica;
pub(crate) mod report;
pub(crate) mod state;
