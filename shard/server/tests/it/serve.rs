//! The object shard, as a stock zenoh client sees it.

#![allow(clippy::unwrap_used, reason = "helpers of tests fail the test")]

mod advanced;
mod batches;
mod carried;
mod events;
mod filters;
mod grid;
mod indexes;
mod lifecycle;
mod lists;
mod near;
mod reads;
mod replays;
mod single;
mod ttl;
mod waiting;
mod writes;
