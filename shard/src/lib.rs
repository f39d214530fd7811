//! Shards: object model, state machine, replication, protocol, events and cluster placement.
//!
//! This crate gathers the crates below `shard/` under one name. A program that is only a client compiles less
//! with `odgm` and `default-features = false`.

pub use odgm_shard_client as client;
pub use odgm_shard_protocol::{object, protocol, quantity, text};
pub use odgm_shard_server::{Error, Result};
#[doc(hidden)]
pub use odgm_shard_server::{
    cluster, codec, containment, error, ntp, planted, repartition, replication, ros, runtime, shard, start,
    state,
};
#[cfg(feature = "sim")]
#[doc(hidden)]
pub use odgm_shard_sim as sim;
