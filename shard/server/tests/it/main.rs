//! Tests of this crate through its public API.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod kinds;
mod mst;
mod raft;
mod serve;
