//! The storage layers of odgm, split by access pattern.
//!
//! | layer | written | read | durable when |
//! |---|---|---|---|
//! | [`log`] | appended by every write of a consensus group | by replication and at start | its callback fires |
//! | [`snapshot`] | rarely, as one stream | as a stream from any offset | `finish` returns |
//! | [`data`] | in batches, by the single writer of a shard | through consistent views | set by the batch's [`data::Durability`] |
//!
//! [`composite`] opens and monitors the three layers of a node together.
//!
//! The crate is synchronous and works on raw bytes: it has no knowledge of consensus, networking or async
//! runtimes. The caller decides which thread may block on the disk.

#![cfg_attr(not(feature = "engines"), allow(dead_code, unused_imports, reason = "used by the engines"))]

pub mod codec;
#[cfg(feature = "engines")]
pub mod composite;
pub mod data;
pub mod disk;
#[cfg(feature = "engines")]
pub mod doctor;
pub mod error;
pub mod json;
pub mod log;
mod repair;
#[cfg(feature = "engines")]
pub mod snapshot;
pub mod unpoisoned;
pub mod unwind;

pub use error::{Error, Result};
