//! Checks what clients have observed, in the simulation or on real nodes.
//!
//! [`history`] has the records and their file format. [`linearize`] checks the reads and writes of one object, and
//! [`coordination`] checks locks, work queues and merges. The crate depends on no other part of odgm.

pub mod coordination;
pub mod history;
pub mod linearize;
