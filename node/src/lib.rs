//! The odgm node: configuration, lifecycle, administration and command line.
//!
//! The module groups are listed in dependency order, from the top down.

// The program and its user interface.
pub mod cli;
pub mod crash;
#[doc(hidden)]
pub mod fuzz;
pub mod http;
pub mod output;
pub mod telemetry;
mod terminal;

// Backup files, and the data of a stopped node.
mod backup;
mod stopped;

// Node lifecycle.
pub mod builder;
pub mod node;

// Activities of a running node.
mod admin;
mod consistency;
mod message_handler;
mod monitor;
mod repartition;
mod shards;

// Status reporting.
mod availability;
mod checks;
mod gauges;
mod node_snapshot;
mod overview;
mod status;

// Shared state and its components.
mod access;
mod client_endpoint;
mod client_port;
pub mod config;
mod context;
mod local_session;
mod membership;
mod messages;
mod open_files;
mod report;
mod stores;
mod tasks;
mod yaml_limits;
