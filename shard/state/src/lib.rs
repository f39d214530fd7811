//! The synchronous part of a shard's server: what a command does, and where shards belong.
//!
//! [`state`] applies commands and serves reads. [`cluster`] has the records of the system shard and pure rules over
//! them. [`ros`] decodes ROS messages. Nothing here waits for the network, reads a clock or depends on Raft.
//!
//! The modules are internal to odgm and may change in any release, so the API documentation hides them.

#[doc(hidden)]
pub mod cluster;
#[doc(hidden)]
pub mod codec;
#[doc(hidden)]
pub mod error;
#[doc(hidden)]
pub mod ntp;
#[doc(hidden)]
pub mod planted;
#[doc(hidden)]
pub mod ros;
#[doc(hidden)]
pub mod state;

pub use error::{Error, Result};
