//! Real nodes for the tests and for `odgm-torture`: processes that can be killed, frozen and restarted, the
//! connections between them, adjustable clocks, and clients that check every reply.
//!
//! Failure to obtain a port or start a process causes a panic, because no test can continue without it.
//! Processes and wires are shut down when their value is dropped.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod authority;
pub mod clock;
mod cluster;
mod command;
pub mod load;
mod node;
mod vanishing;
mod wait;
mod wires;

pub use authority::Authority;
pub use cluster::{Cluster, Setup};
pub use command::{odgm, odgm_with, program, stderr, stdout};
pub use node::Node;
pub use vanishing::vanishing_clients;
pub use wait::{DEADLINE, eventually, until, within};
pub use wires::{Plane, Wires};

use odgm_shard_protocol::object::{CollectionName, ObjectKey};

/// Parses a key such as `alice` or `alice/city`.
pub fn key(text: &str) -> ObjectKey {
    text.parse().unwrap()
}

/// Parses a collection name.
pub fn collection(name: &str) -> CollectionName {
    CollectionName::parse(name).unwrap()
}
