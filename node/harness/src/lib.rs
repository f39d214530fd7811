//! Real nodes for the tests and for `odgm-torture`: processes that are killed, frozen and started again, the wires between
//! them, clocks that can be set, and clients that check every answer.
//!
//! A port or a process that the machine refuses is a panic: no test can go on without it. Processes and wires end when their
//! value is dropped.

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

use odgm_shard::object::{CollectionName, ObjectKey};

/// A key such as `alice` or `alice/city`.
pub fn key(text: &str) -> ObjectKey {
    text.parse().unwrap()
}

/// The name of a collection.
pub fn collection(name: &str) -> CollectionName {
    CollectionName::parse(name).unwrap()
}
