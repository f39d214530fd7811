//! Raft replication: [`RaftShard`] on top of openraft, and the [`RaftRouter`] between replicas.
//!
//! This module is the only place that uses openraft. It exposes only this crate's types; data on disk and on
//! the wire has its own encoding, described in `docs/internals/formats/raft.md`.

mod election;
mod heartbeats;
mod membership;
mod metrics;
mod options;
mod reads;
mod repair;
pub(crate) mod salvage;
mod shard;
mod start;
mod status;
pub mod stopped;
mod store;
mod types;
mod wire;
mod writes;

pub use options::{RaftShardOptions, ReadMode};
pub(crate) use repair::fork::Fork;
pub use repair::pins::Pin;
pub use repair::quarantine::AppendsPaused;
pub(crate) use repair::restored::RestoredGroups;
pub use shard::{Progress, RaftShard};
pub use store::snapshot::{MIN_STREAMED_BYTES, ReplicaData, describe};
#[doc(hidden)]
pub use types::Vote;
#[doc(hidden)]
pub use wire::encode::decode_vote;
pub use wire::message::RAFT_MESSAGE;
pub use wire::router::RaftRouter;
