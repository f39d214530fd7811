//! The data layer on Fjall: one database per shard replica, with one fjall keyspace per [`Keyspace`].
//!
//! Each node has one [`FjallEngine`], whose shards share a block cache, a budget for their buffers and the worker
//! threads. This module maintains these invariants:
//! - Fjall only reads tables, which `maintenance` merges. A batch goes to a journal and a `buffer`, which `write_behind` turns into
//!   tables. Fjall's memtables hold only what it has replayed from a `legacy` journal.
//! - All reads use the buffer, on top of a database snapshot.
//! - Large payloads are in files of their own (`values`), which only a flush creates and releases.
//! - A fjall file that cannot grow is fatal to its database, so writes first wait for free space (`shared_space`).
//! - Journals and versions are verified before fjall opens them, because fjall silently drops everything
//!   after a corruption.
//! - A directory is always opened with a journal, even an empty one. Without a journal, sequence numbers
//!   restart.
//!
//! The code that relies on undocumented behavior of fjall is in `workarounds`, with the causes.
//!
//! A store's directory holds generations, each a fjall database, and a pointer to the active one
//! (docs/internals/formats/data.md).

mod buffer;
mod checkpoint;
mod database;
mod engine;
mod examine;
mod generation;
mod import;
mod inbox;
mod inner;
mod legacy;
pub(crate) mod log_journal;
mod maintenance;
mod pointer;
mod policy;
mod restore;
mod retired;
pub(crate) mod salvage;
mod shared_space;
mod store;
mod values;
mod view;
pub(crate) mod workarounds;
mod write_behind;
mod write_buffers;

pub use engine::FjallEngine;
pub(crate) use examine::{Examined, corrupt_pointers, examine};
pub use shared_space::Reclaiming;
pub use store::FjallData;
pub use values::{MAX_REFERENCES, MIN_PAYLOAD_BYTES, Payloads};

use std::path::Path;

use super::Keyspace;
use crate::Error;

/// Returns the on-disk name of a keyspace, which must not change.
const fn name(keyspace: Keyspace) -> &'static str {
    match keyspace {
        Keyspace::Data => "data",
        Keyspace::Index => "index",
        Keyspace::History => "history",
        Keyspace::Meta => "meta",
    }
}

/// Converts a fjall error from `operation` on `path` into this crate's error.
pub(crate) fn engine_error(operation: &'static str, path: &Path, error: ::fjall::Error) -> Error {
    use ::fjall::{Error as Fjall, LsmError};
    let corrupt = |what: String| Error::Corrupt { path: path.to_owned(), offset: 0, what };
    match error {
        Fjall::Io(error) | Fjall::Storage(LsmError::Io(error)) => Error::io(operation, path, error),
        Fjall::Locked => Error::Locked { path: path.to_owned() },
        Fjall::Poisoned => Error::Poisoned { cause: format!("fjall in {}", path.display()) },
        Fjall::InvalidVersion(found) => Error::Format {
            path: path.to_owned(),
            found: format!("fjall {found:?}"),
            supported: "fjall V3".to_owned(),
        },
        Fjall::Storage(LsmError::InvalidVersion(found)) => Error::Format {
            path: path.to_owned(),
            found: format!("lsm-tree {found}"),
            supported: "lsm-tree 3".to_owned(),
        },
        Fjall::Storage(error) => corrupt(format!("fjall table: {error:?}")),
        Fjall::JournalRecovery(error) => corrupt(format!("fjall journal: {error:?}")),
        error @ (Fjall::Decompress(_)
        | Fjall::InvalidTag(_)
        | Fjall::InvalidTrailer
        | Fjall::Unrecoverable) => corrupt(format!("fjall database: {error:?}")),
        other => Error::Engine(format!("{operation} {}: {other:?}", path.display())),
    }
}
