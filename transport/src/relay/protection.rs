//! Protects the client session of a node from its connections. The relay reads their batches, and so can keep a
//! backlog for a slow client, count the ids of keys, and correct declarations. It decodes data only to drop samples, to
//! find the answer to a probe, and on connections without priorities.

mod backlog;
mod batch;
pub(crate) mod branches;
mod budget;
mod connection;
mod declarations;
mod editor;
mod farewell;
pub(crate) mod gossip;
mod inspector;
mod key_ids;
mod key_index;
mod party;
mod probes;
mod resumed;
mod shared_keys;
mod sockets;
mod state;
pub(crate) mod subscriptions;
#[cfg(test)]
mod tests;
mod tokens;

pub(super) use self::batch::Format;
pub(super) use self::connection::serve;
pub(super) use self::party::Party;
pub(crate) use self::shared_keys::SharedKeys;
pub use self::state::ProtectionStats;
pub(crate) use self::state::{Leftovers, Protection};
