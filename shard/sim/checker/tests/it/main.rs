//! Tests of this crate through its public API.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod checker;
mod observations;
