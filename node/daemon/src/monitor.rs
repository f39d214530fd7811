//! Monitoring for the lifetime of a node.
//!
//! The [`tick`] observes the node and never waits. Every other task here waits for the disk or the network on
//! its own schedule, and the tick reads only its results.

pub(crate) mod tick;

// Logs that the tick writes.
mod outages;
mod readiness;

// Tasks that wait.
pub(crate) mod activity;
pub(crate) mod disk_probe;
pub(crate) mod disk_space;
pub(crate) mod full_followers;
pub(crate) mod other_clusters;
pub(crate) mod reclaim;
mod removal;
pub(crate) mod storage_health;
pub(crate) mod watchdog;
