//! A running odgm node: its configuration, lifecycle, administration and HTTP port.
//!
//! The module groups are listed in dependency order, from the top down.

// The program and its user interface.
pub mod crash;
pub mod http;
pub mod telemetry;

// Backup files, and the data of a stopped node.
pub mod json;
pub mod stopped;

// Node lifecycle.
pub mod builder;
pub mod node;

// Activities of a running node.
mod admin;
pub mod consistency;
mod message_handler;
mod monitor;
mod repartition;
mod shards;

// Status reporting.
pub mod availability;
mod checks;
mod gauges;
mod node_snapshot;
mod overview;
pub mod status;

// Shared state and its components.
pub mod access;
mod client_endpoint;
mod client_port;
pub mod config;
mod context;
mod local_session;
pub mod membership;
mod messages;
mod open_files;
pub mod report;
mod stores;
mod tasks;
mod yaml_limits;

/// Targets of `node/fuzz`. Not part of the stable interface.
#[doc(hidden)]
pub mod fuzz {
    pub use crate::admin::fuzz::{run as admin, seeds as admin_seeds};
}
