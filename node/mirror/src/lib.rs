//! Mirrors and syncs between two clusters, as the command line and the node run them. Not part of the stable interface.
//!
//! Both are a series of attempts, which a [`driver::Driver`] repeats. The caller opens the sessions for each attempt,
//! and shows the [`status`]. An attempt takes a lock and continues from a stored position, so an outage of either
//! cluster is handled like a restart.

pub mod mirror;
pub mod sync;

pub mod board;
mod creation;
pub mod driver;
mod end;
mod fleet;
pub mod presence;
pub mod problem;
pub mod roster;
pub mod status;
pub mod stored;
mod subset;
mod terms;
pub mod topics;
mod transfers;

pub use self::subset::id_prefix;
