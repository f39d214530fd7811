//! A running odgm node: its configuration, lifecycle, administration and HTTP port.
//!
//! The modules are listed from the top down.

// Interfaces.
pub mod builder;
pub mod http;
pub mod json;
pub mod node;
pub mod stopped;

// What a running node does.
mod admin;
pub mod consistency;
pub mod health;
mod repartition;
mod shards;

// What all of that rests on.
pub mod clients;
pub mod config;
mod context;
mod disk;
mod member;
pub mod membership;
mod peers;
pub mod process;

/// Targets of `node/fuzz`. Not part of the stable interface.
#[doc(hidden)]
pub mod fuzz {
    pub use crate::admin::fuzz::{run as admin, seeds as admin_seeds};
}
