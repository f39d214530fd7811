//! The state of this node and of its cluster: readiness, status and metrics.
//!
//! The `tick` observes the node and never waits. Tasks that wait for the disk or the network run on their own
//! schedules, and the tick reads only their results.

pub(crate) mod assembly;
pub mod availability;
pub(crate) mod changes;
pub(crate) mod checks;
pub(crate) mod gauges;
mod isolation;
pub(crate) mod outages;
pub(crate) mod queries;
pub(crate) mod readiness_log;
pub(crate) mod sampling;
pub(crate) mod snapshot;
pub mod status;
mod storage;
pub(crate) mod tick;
mod tolerance;
pub(crate) mod view;

pub use crate::reports::{fleet, mirrors, overview, report};
