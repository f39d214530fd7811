//! Creates a new generation with the same tables, to drop files that fjall retains needlessly: journals whose
//! batches are in tables (up to 64 MB per database) and tables of failed merges. This is also how a database
//! that has grown gets its own workers.

use std::path::Path;
use std::sync::Arc;

use super::database::Database;
use super::dirs::remove_dir;
use super::engine::FjallEngine;
use super::generation::{Gate, close_gate};
use super::inner::Inner;
use super::workarounds::journal;
use super::{checkpoint, restore};
use crate::Result;
use crate::data::{CheckpointRequest, Writer};

/// Directory in which the tables are linked; removed at the next open.
pub(super) const LINKED_DIR: &str = "renewed";
/// Minimum journal size that is worth reclaiming.
const LEAST_BYTES: u64 = 1 << 20;

/// Reclaims journals whose contents are all in tables. Writes are blocked for little longer than an open
/// takes, because the memtables are flushed beforehand.
pub(super) fn renew(store: &Inner) -> Result<()> {
    let before = store.writable()?;
    if journal::stored_bytes(before.db().path())? < LEAST_BYTES {
        return Ok(());
    }
    before.flush()?;
    // The flush of a buffer empties the journal.
    if before.behind().is_some() {
        return Ok(());
    }
    let open = if before.db().is_small() { FjallEngine::database } else { FjallEngine::large_database };
    drop(before);
    reopen(store, &mut store.lock_writer(), open)
}

/// Gives a database that is no longer small its own workers. On failure it continues with the shared workers.
pub(super) fn grow(store: &Inner, writer: &mut Writer<'_>) {
    // The holder of this lock may be waiting for the writer.
    let Ok(_one) = store.checkpointing.try_lock() else { return };
    let outgrown = store
        .writable()
        .is_ok_and(|generation| generation.behind().is_none() && generation.db().take_outgrown());
    if outgrown && let Err(error) = reopen(store, writer, FjallEngine::large_database) {
        tracing::warn!(%error, "failed to start dedicated workers for a shard that has grown; will retry");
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
    // The store's gate is already closed, so the checkpoint gets a separate one.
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
