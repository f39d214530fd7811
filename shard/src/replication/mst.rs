//! Replication by anti-entropy: every replica takes writes, stamped by a hybrid logical clock. Replicas compare the
//! fingerprints of key ranges to find what they lack, and merge it; the newest write of each key wins.
//!
//! [`MstTable`] is the state, synchronous and without a clock. [`Exchange`] is a state machine of messages over two tables.
//! [`MstShard`] is a replica. `eventual` is the same with another [`ExchangePolicy`]: its replicas exchange when one becomes
//! reachable, and keep tombstones for a time.

mod agreement;
mod answer;
mod context;
mod edit;
mod exchange;
mod exchanger;
mod intake;
mod item;
mod message;
mod options;
mod restored;
mod router;
mod shard;
mod stamp;
mod table;
mod traffic;
mod tree;
mod unsupported;

pub use answer::answer;
pub use context::Digest;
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
