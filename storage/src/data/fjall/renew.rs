//! A new generation with the same tables, which leaves behind what only fjall still holds on to: journals whose batches
//! are in tables, up to 64 MB of them for each database, and tables of merges that failed. It is also how a database that
//! has grown gets workers of its own.

use std::path::Path;
use std::sync::Arc;

use super::checkpoint;
use super::database::Database;
use super::dirs::remove_dir;
use super::engine::FjallEngine;
use super::generation::{Gate, close_gate};
use super::inner::Inner;
use super::{journal, restore};
use crate::Result;
use crate::data::{CheckpointRequest, Writer};

/// Where the tables are linked together; removed at the next open.
pub(super) const LINKED_DIR: &str = "renewed";
/// Journals of fewer bytes are left as they are.
const LEAST_BYTES: u64 = 1 << 20;

/// Lets go of journals that hold nothing but what is in tables. Writes wait meanwhile: the memtables are flushed before,
/// so for little more than an open takes.
pub(super) fn renew(store: &Inner) -> Result<()> {
    let before = store.writable()?;
    if journal::stored_bytes(before.db().path())? < LEAST_BYTES {
        return Ok(());
    }
    before.db().flush()?;
    drop(before);
    reopen(store, &mut store.lock_writer(), FjallEngine::database)
}

/// Gives a database that is no longer small workers of its own. When that fails it goes on with the shared ones.
pub(super) fn grow(store: &Inner, writer: &mut Writer<'_>) {
    // Whoever holds it may wait for the writer.
    let Ok(_one) = store.checkpointing.try_lock() else { return };
    let outgrown = store.writable().is_ok_and(|generation| generation.db().take_outgrown());
    if outgrown && let Err(error) = reopen(store, writer, FjallEngine::large_database) {
        tracing::warn!(%error, "a shard that has grown gets its own workers later");
    }
}

fn reopen(
    store: &Inner,
    writer: &mut Writer<'_>,
    open_database: fn(&FjallEngine, &Path) -> Result<Arc<Database>>,
) -> Result<()> {
    let _gate = close_gate(&store.gate);
    let linked = store.dir.join(LINKED_DIR);
    remove_dir(&linked)?;
    // The gate of the store is closed: the checkpoint has one to itself.
    let (request, free) = (CheckpointRequest::default(), Gate::default());
    let manifest = checkpoint::take(&store.dir, store.writable()?.db(), &free, &linked, &request)?;
    let number = store.reserve_generation();
    let opened = restore::open(store, &manifest, &linked, number, open_database);
    remove_dir(&linked)?;
    if opened.is_err() {
        remove_dir(&super::pointer::generation_dir(&store.dir, number))?;
    }
    store.serve(writer, opened?)
}
