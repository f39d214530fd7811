//! A running odgm node: its configuration, lifecycle, administration and HTTP port.
//!
//! The modules form layers, which are listed from the top down.

// Interfaces.
pub mod builder;
pub mod http;
pub mod json;
pub mod node;
pub mod stopped;
pub mod topics;

// The whole node, and what is observed of it.
mod context;
pub mod health;

// The components of a running node.
mod admin;
pub mod clients;
pub mod consistency;
mod disk;
mod fleet;
pub mod membership;
mod repartition;
mod shards;

// The handle that every component has, and the messages between nodes.
mod member;
mod peers;

// What needs no running node.
pub mod config;
mod directory;
pub mod process;
mod reports;

/// Targets of `node/fuzz`. Not part of the stable interface.
#[doc(hidden)]
pub mod fuzz {
    pub use crate::admin::fuzz::{run as admin, seeds as admin_seeds};
}
