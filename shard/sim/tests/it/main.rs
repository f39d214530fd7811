//! Simulation tests: clean seeds, planted bugs, and the simulator's own components.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod cuts;
mod kinds;
mod planted;
mod regressions;
mod search;
mod seeds;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;
