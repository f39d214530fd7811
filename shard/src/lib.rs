//! Shards: object model, state machine, replication, protocol, events and cluster placement.
//!
//! [`state`] is synchronous and deterministic. [`replication`] decides *when* a command is applied.
//! [`protocol`] defines everything visible to other processes. [`shard`] combines them into the object shard
//! that serves clients. [`cluster`] computes the placement of shards with pure functions.
//!
//! # Life of a write
//! query → [`protocol`] decodes → [`shard`] admits → [`state::Command`] → [`replication::ShardState::write`]
//! (batched, logged, replicated, committed) → [`state::ObjectTable`] applies → outcome → reply, and the events.

#![cfg_attr(not(feature = "node"), allow(dead_code, unused_imports, reason = "used by replication"))]

pub mod client;
pub mod cluster;
pub mod codec;
pub mod containment;
pub mod error;
pub mod ntp;
pub mod object;
pub mod planted;
pub mod protocol;
pub mod quantity;
#[cfg(feature = "node")]
pub mod repartition;
#[cfg(feature = "node")]
pub mod replication;
#[cfg(feature = "node")]
pub mod runtime;
#[cfg(feature = "node")]
pub mod shard;
#[cfg(feature = "sim")]
pub mod sim;
#[cfg(feature = "node")]
pub mod start;
pub mod state;
pub mod text;
mod uptime;

pub use error::{Error, Result};
