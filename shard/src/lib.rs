//! Shards: object model, state machine, replication, protocol, events and cluster placement.
//!
//! [`state`] is synchronous and deterministic. [`replication`] decides *when* a command is applied.
//! [`protocol`] defines everything visible to other processes. [`shard`] combines them into the object shard
//! that serves clients. [`cluster`] computes the placement of shards with pure functions.
//!
//! # Life of a write
//! query → [`protocol`] decodes → [`shard`] admits → [`state::Command`] → [`replication::ShardState::write`]
//! (batched, logged, replicated, committed) → [`state::ObjectTable`] applies → outcome → reply, and the events.

pub mod client;
pub mod cluster;
pub mod codec;
pub mod error;
pub mod object;
pub mod planted;
pub mod protocol;
pub mod quantity;
pub mod replication;
pub mod runtime;
pub mod shard;
#[cfg(feature = "sim")]
pub mod sim;
pub mod start;
pub mod state;
pub mod text;

pub use error::{Error, Result};
