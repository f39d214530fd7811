//! What belongs to the process rather than to a node: logs, metrics, panics, the file limit and tasks.

pub mod crash;
pub(crate) mod open_files;
pub(crate) mod pressure;
pub(crate) mod tasks;
pub mod telemetry;
pub(crate) mod usage;
