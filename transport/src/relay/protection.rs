//! Protects the client session of a node from its connections. The relay reads their batches, and so can keep a
//! backlog for a slow client, count the ids of keys, and correct declarations. It decodes data only to drop samples, and
//! on connections without priorities.

mod backlog;
mod batch;
mod budget;
mod connection;
mod declarations;
mod editor;
pub(crate) mod gossip;
pub(crate) mod key_ids;
mod state;
#[cfg(test)]
mod tests;

pub(super) use self::batch::Format;
pub(super) use self::connection::{Party, serve};
pub(crate) use self::state::Protection;
pub use self::state::ProtectionStats;
