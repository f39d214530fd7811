//! The server side of a shard: replication, requests, events and supervision.
//!
//! [`state`] is synchronous and deterministic. [`replication`] decides *when* a command is applied. [`shard`]
//! combines them into the object shard that serves clients. [`cluster`] computes the placement of shards with
//! pure functions. Both [`state`] and [`cluster`] are re-exported from `odgm-shard-state`.
//!
//! The modules are internal to odgm and may change in any release, so the API documentation hides them.
//!
//! # Life of a write
//! query → [`odgm_shard_protocol::protocol`] decodes → [`shard`] admits → [`state::Command`] →
//! [`replication::ShardState::write`] (batched, logged, replicated, committed) → [`state::ObjectTable`] applies →
//! outcome → reply, and the events.

#[doc(hidden)]
pub mod containment;
#[doc(hidden)]
pub mod liveness;
#[doc(hidden)]
pub mod repartition;
#[doc(hidden)]
pub mod replication;
pub mod runtime;
#[doc(hidden)]
pub mod shard;
#[doc(hidden)]
pub mod start;
#[doc(hidden)]
pub mod supervision;

pub use odgm_shard_state::{Error, Result};
#[doc(hidden)]
pub use odgm_shard_state::{cluster, codec, error, ntp, planted, ros, state};
