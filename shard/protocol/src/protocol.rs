//! Everything visible to other processes: keys, parameters, requests, replies and refusals, with both
//! encoding and decoding.
//!
//! Servers and clients share this code: servers parse requests and encode replies; clients build requests and
//! decode replies. Parsing never panics on any input.

pub mod apply;
pub mod attachment;
pub mod batch;
pub mod bulk;
mod cause;
pub mod command;
pub mod commit;
pub mod cursor;
#[doc(hidden)]
pub mod delta;
pub mod encode;
mod encode_read;
pub mod end;
pub mod event_packs;
pub mod fleet;
pub mod keys;
pub mod limits;
pub mod pack;
pub mod parameters;
pub mod past;
pub mod quiet;
pub mod refusal;
pub mod reply;
pub mod request;
mod serialized;
pub mod tally;
#[doc(hidden)]
pub mod transfer;
mod txn;
mod wildcards;

pub use attachment::Attachment;
pub use cause::{Cause, compare_version};
pub use encode::{Encoded, encode_command};
pub use keys::{CommandTarget, DataQuery, Keys, PartitionChunk, Plane, ShardAddress, partition_clock};
pub use refusal::{Code, Effect, Refusal};
pub use reply::{Answer, End, ReplyEncoder};
pub use request::{
    Body, CacheRequest, CommandRequest, Consistency, Find, MAX_RID_BYTES, ReadParameters, ReadRequest,
    ReplayRequest,
};
pub use txn::check_transaction;
