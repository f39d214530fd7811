//! Simulation tests: clean seeds, planted bugs, and the simulator's own components.

mod kinds;
mod planted;
mod regressions;
mod search;
mod seeds;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
