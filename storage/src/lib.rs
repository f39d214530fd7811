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

mod aside;
pub mod codec;
pub mod composite;
pub mod data;
pub mod disk;
pub mod doctor;
pub mod error;
pub mod fjall_log;
pub mod log;
mod repair;
pub mod salvage;
pub mod snapshot;
pub mod unwind;

pub use odgm_storage_base::{json, unpoisoned};

pub use error::{Error, Result};
