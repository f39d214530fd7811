//! Raft replication: [`RaftShard`] on top of openraft, and the [`RaftRouter`] between replicas.
//!
//! This module is the only place that uses openraft. It exposes only this crate's types; data on disk and on
//! the wire has its own encoding, described in `docs/formats/raft.md`.

mod admission;
mod catch_up;
mod checkpoint_space;
mod clocks;
mod compaction;
mod consistency;
mod election_turns;
mod encode;
mod fork;
#[cfg(test)]
mod golden;
mod group_heartbeats;
mod heartbeat;
mod inbox;
mod lease;
mod liveness;
mod log;
mod membership;
mod message;
mod metrics;
mod network;
mod node_heartbeats;
mod node_message;
mod older_nodes;
mod options;
mod pins;
mod pipeline;
mod promise;
mod pull;
mod quarantine;
mod reads;
mod recovery;
mod restored;
mod rounds;
mod router;
mod shard;
mod slow_heartbeats;
mod snapshot;
mod standing;
mod start;
mod state_machine;
mod status;
pub mod stopped;
#[cfg(test)]
mod suite;
mod transfer;
mod types;
mod unapplied;
mod writes;

#[doc(hidden)]
pub use encode::decode_vote;
pub(crate) use fork::Fork;
pub use message::RAFT_MESSAGE;
pub use options::{RaftShardOptions, ReadMode};
pub use pins::Pin;
pub use quarantine::AppendsPaused;
pub(crate) use restored::RestoredGroups;
pub use router::RaftRouter;
pub use shard::{Progress, RaftShard};
pub use snapshot::{ReplicaData, describe};
#[doc(hidden)]
pub use types::Vote;
