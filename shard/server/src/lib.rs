//! The server side of a shard: state machine, replication, events and cluster placement.
//!
//! [`state`] is synchronous and deterministic. [`replication`] decides *when* a command is applied. [`shard`]
//! combines them into the object shard that serves clients. [`cluster`] computes the placement of shards with
//! pure functions.
//!
//! # Life of a write
//! query → [`odgm_shard_protocol::protocol`] decodes → [`shard`] admits → [`state::Command`] →
//! [`replication::ShardState::write`] (batched, logged, replicated, committed) → [`state::ObjectTable`] applies →
//! outcome → reply, and the events.

pub mod cluster;
pub mod codec;
pub mod containment;
pub mod error;
#[doc(hidden)]
pub mod liveness;
pub mod ntp;
pub mod planted;
pub mod repartition;
pub mod replication;
pub mod runtime;
pub mod shard;
pub mod start;
pub mod state;
pub mod supervision;

pub use error::{Error, Result};
