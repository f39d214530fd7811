//! The Rust client of odgm. It does nothing that a plain zenoh client could not, but saves its user from
//! implementing the protocol's retry rules.
//!
//! Programs use it through the crate `odgm`, which re-exports it as `odgm::client` and lists the common tasks
//! on its front page. Start with [`GridClient::connect`] and [`Collection`].
//!
//! Every change is an acknowledged command with a request id. A request that gets no reply, or a reply that
//! means "not now" or "unknown", is retried with the same id until the deadline. Its outcome is then
//! [`ClientError::Unknown`], never "absent" or "failed". Nodes forget a request id after `limits.rid_window`
//! and would then run the command again, so retries stop well before that. The client learns about the
//! cluster only through `@meta`. It requires a tokio runtime with the time driver enabled.
//!
//! Concurrent calls for one node are gathered into batches; a lone call is never delayed. A busy client that
//! was given several endpoints also connects to each of them, and sends a request to the node that serves it.
//! Any client with several endpoints [leaves a node](failover) that cannot serve it.

mod admin;
mod ask;
mod attempt;
mod batcher;
mod buffer;
mod cache;
mod catch_up;
mod claim;
mod collect;
mod collection;
mod commits;
mod connect;
pub mod copy;
mod endpoints;
mod error;
pub mod failover;
mod file;
mod grid;
mod known_captures;
mod lease;
mod lenient;
mod list;
mod listed;
mod lock;
mod lookup;
mod meta;
mod names;
mod options;
mod ordered;
mod page;
mod past;
mod permissions;
mod previous;
mod raw;
mod raw_wait;
mod read;
mod replay;
mod resume;
mod retry;
mod routes;
mod synced;
#[cfg(test)]
mod tests;
mod track;
mod transfer;
mod turns;
mod undo;
mod watch;
mod wire;
mod write;

pub use buffer::{Reserved, SharedBuffer};
pub use cache::Cache;
pub use catch_up::Place;
pub use claim::{Claim, PendingClaim};
pub use collection::{Change, Collection, Delete, Increment, Merge, Touch};
pub use error::{ClientError, Result};
pub use file::{FilePhase, FileProgress, FileReader, FileTransfer, FileWatch, Transferred};
pub use grid::GridClient;
pub use list::{Lister, Totals};
pub use lock::{Lock, PendingLock};
pub use meta::{CollectionMeta, Identity, ShardMeta};
pub use odgm_shard_protocol::model::{Comparison, Condition, Failure, Moment, Number, Operator};
pub use odgm_shard_protocol::protocol::apply::{Applied, FieldChange};
pub use odgm_shard_protocol::protocol::past::{Action as UndoAction, DeleteSize};
pub use options::ClientOptions;
pub use page::{Find, Listed, Page, Selected};
pub use past::Past;
pub use permissions::{Role, Roles};
pub use previous::{Previous, PreviousValues};
pub use raw::RawRequest;
pub use read::{Consistency, Found};
pub use resume::Resumed;
pub use synced::{RunningSync, SyncStatus};
pub use track::Seen;
pub use turns::{Turn, Turns};
pub use undo::Undo;
pub use watch::{Event, Watch};
pub use write::{Acknowledged, Edit, Put, PutCondition};
