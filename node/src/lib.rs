//! The odgm node: configuration, lifecycle, administration and command line.
//!
//! The groups of modules stand in the order in which they use each other, from the top down.

// The program, and how it talks to people.
mod bench;
pub mod cli;
pub mod crash;
pub mod http;
pub mod output;
pub mod telemetry;
mod terminal;

// A node, from its start to its end.
pub mod node;

// What a running node does.
mod admin;
mod consistency;
mod message_handler;
mod monitor;
mod shards;

// What it says about itself.
mod availability;
mod checks;
mod status;

// What its parts share, and what that consists of.
mod access;
mod client_port;
mod client_session;
pub mod config;
mod context;
mod membership;
mod messages;
mod open_files;
mod replaceable_session;
mod stores;
mod tasks;
