//! Anti-entropy replication: every replica accepts writes and stamps them with a hybrid logical clock.
//! Replicas compare fingerprints of key ranges to find and merge missing writes; the newest write of each key
//! wins.
//!
//! [`MstTable`] is the state; it is synchronous and has no clock. [`Exchange`] is the message-driven state
//! machine that synchronizes two tables.
//! [`MstShard`] is a replica. `eventual` uses the same code with another [`ExchangePolicy`]: its replicas
//! exchange when a peer becomes reachable, and keep tombstones for a fixed time.

mod agreement;
mod answer;
mod context;
mod copies;
mod cut_off;
mod edit;
mod exchange;
mod exchanger;
mod intake;
mod item;
mod message;
mod old_values;
mod options;
mod refill;
mod restored;
mod role;
mod router;
pub(crate) mod salvage;
mod shard;
mod stamp;
mod table;
mod tenure;
mod traffic;
mod tree;
mod unsupported;

pub use answer::answer;
pub use context::Digest;
pub(crate) use copies::Copies;
pub use exchange::Exchange;
pub use item::Entry;
pub use message::push;
pub use options::{ExchangePolicy, MstOptions};
pub(crate) use restored::RestoredTable;
pub use router::{MST_MESSAGE, MstRouter};
pub use shard::{MstParts, MstShard};
pub use stamp::{MAX_AHEAD, Stamp};
pub use table::{Merged, MstTable, Written};
pub use traffic::Traffic;
pub use tree::Fingerprint;
pub use unsupported::unsupported;
