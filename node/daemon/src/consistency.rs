//! The consistency check: compares the replicas of a shard, and rebuilds one that differs from the majority.
//!
//! The serving replica coordinates the check (`compare`), on request or in the `background`. Every
//! replica computes a digest at the same log position (`answer`) and receives the [`report`]. A replica
//! named in the report is quarantined, and its own node initiates the rebuild (`rebuild`).

pub(crate) mod answer;
pub(crate) mod background;
pub(crate) mod compare;
mod digest;
mod replica;
pub(crate) mod state;

pub use crate::reports::consistency as report;
