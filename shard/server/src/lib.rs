//! The server side of a shard: state machine, replication, events and cluster placement.
//!
//! [`state`] is synchronous and deterministic. [`replication`] decides *when* a command is applied. [`shard`]
//! combines them into the object shard that serves clients. [`cluster`] computes the placement of shards with
//! pure functions.
//!
//! The modules are internal to odgm and may change in any release, so the API documentation hides them.
//!
//! # Life of a write
//! query → [`odgm_shard_protocol::protocol`] decodes → [`shard`] admits → [`state::Command`] →
//! [`replication::ShardState::write`] (batched, logged, replicated, committed) → [`state::ObjectTable`] applies →
//! outcome → reply, and the events.

#[doc(hidden)]
pub mod cluster;
#[doc(hidden)]
pub mod codec;
#[doc(hidden)]
pub mod containment;
#[doc(hidden)]
pub mod error;
#[doc(hidden)]
pub mod liveness;
#[doc(hidden)]
pub mod ntp;
#[doc(hidden)]
pub mod planted;
#[doc(hidden)]
pub mod repartition;
#[doc(hidden)]
pub mod replication;
#[doc(hidden)]
pub mod ros;
pub mod runtime;
#[doc(hidden)]
pub mod shard;
#[doc(hidden)]
pub mod start;
#[doc(hidden)]
pub mod state;
#[doc(hidden)]
pub mod supervision;

pub use error::{Error, Result};
