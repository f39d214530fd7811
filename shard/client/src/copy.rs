//! Copies collections in bulk. Backup, restore, import, export and mirror are all built on the types here:
//! [`Reader`] reads one consistent view of a partition, [`Feed`] follows the changes after it, and [`Loader`]
//! writes to all partitions of a collection.
//!
//! They use bounded memory, adapt the size of their requests to the link, and wait out elections, restarts and
//! limits on the write rate.

mod batch;
mod creation_order;
mod feed;
mod follow;
mod loader;
mod pace;
mod reader;
mod window;

use std::time::Duration;

#[doc(hidden)]
pub use self::creation_order::{CreationOrder, Held};
pub use self::feed::{Fed, Feed};
pub use self::follow::{Changes, Follower};
pub use self::loader::Loader;
#[doc(hidden)]
pub use self::loader::Rejected;
pub use self::reader::Reader;
#[doc(hidden)]
pub use self::window::Window;
pub use crate::retry::Retry;
use odgm_shard_protocol::object::Value;

use super::{Found, Listed};
pub use odgm_shard_protocol::model::{Fence, Takeover};
pub use odgm_shard_protocol::protocol::bulk::Write;
pub use odgm_shard_protocol::protocol::tally::Tally;

/// The options of a [`Reader`] or [`Loader`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct CopyOptions {
    /// How long a partition may be unavailable before the copy fails. Default 2 minutes.
    pub max_outage: Duration,
    /// Whether the requests belong to the restore of the collection, which is closed to all others.
    pub restoring: bool,
    /// Whether a [`Loader`] adds its writes to the history; the default. Without it they cost about a third
    /// less, but the earlier history is discarded, so watches and mirrors have to list again.
    pub history: bool,
    /// The lock of the mirror that a [`Loader`] writes for. See [`Loader::take_over`]. Requires `history`.
    pub fence: Option<Fence>,
    /// Whether a [`Loader`] sends a command for each key, as a role for only some objects must. The keys of an
    /// object are then not written atomically, and the other options do not apply.
    pub per_key: bool,
}

impl Default for CopyOptions {
    fn default() -> Self {
        CopyOptions {
            max_outage: Duration::from_secs(120),
            restoring: false,
            history: true,
            fence: None,
            per_key: false,
        }
    }
}

impl From<Listed> for Write {
    fn from(Listed { key, found }: Listed) -> Self {
        let Found { value: payload, encoding, attachment, expires_unix_ms, .. } = found;
        let attachment = (!attachment.is_empty()).then_some(attachment);
        Write { key, value: Some(Value { payload, encoding, attachment }), expiry_ms: expires_unix_ms }
    }
}
