//! The trees of a database: flushes on the calling thread.
//!
//! Cause: fjall flushes only on the workers of a database (fjall, `worker_pool.rs`). These functions
//! repeat the steps of `flush/worker.rs` on the hidden tree of a keyspace.

use std::path::{Path, PathBuf};

use fjall::{AbstractTree, Database as Fjall, Readable};

use super::rotation;
use crate::Result;
use crate::data::Keyspace;
use crate::data::fjall::engine_error;

/// Handles of an open database. It stays locked until all clones are dropped.
#[derive(Clone)]
pub(crate) struct Trees {
    pub(crate) path: PathBuf,
    pub(crate) keyspaces: [fjall::Keyspace; 4],
    pub(crate) db: Fjall,
}

impl Trees {
    pub(crate) fn new(path: &Path, keyspaces: [fjall::Keyspace; 4], db: Fjall) -> Self {
        Trees { path: path.to_owned(), keyspaces, db }
    }

    /// Returns the size of the memtables, which hold what fjall has replayed from its journals.
    pub(crate) fn memtable_bytes(&self) -> u64 {
        let bytes = |keyspace| match rotation::sealed_count(keyspace) {
            0 => rotation::active_bytes(keyspace),
            _ => keyspace.tree.version_memtable_size_sum(),
        };
        self.keyspaces.iter().map(bytes).sum()
    }

    /// Writes the memtables to tables. The journals must be durable.
    pub(crate) fn flush_memtables(&self) -> Result<()> {
        for keyspace in &self.keyspaces {
            if rotation::seal(keyspace) || rotation::sealed_count(keyspace) > 0 {
                let flushed = keyspace.tree.flush(&keyspace.tree.get_flush_lock(), self.watermark());
                flushed.map_err(|error| engine_error("flush", &self.path, error.into()))?;
            }
        }
        Ok(())
    }

    /// Removes the tables of the history that lie before its first row, without rewriting any. All rows must be
    /// durable in tables, and no table may be added meanwhile.
    pub(crate) fn drop_deleted_history(&self) -> Result<()> {
        let history = &self.keyspaces[Keyspace::History.slot()];
        let fail = |error| engine_error("compact", &self.path, error);
        let version = history.tree.current_version();
        let mut tables: Vec<_> = version.iter_tables().map(|table| &table.metadata).collect();
        if tables.iter().all(|table| table.tombstone_count == 0) {
            return Ok(());
        }
        let Some(first) = self.db.snapshot().first_key_value(history) else {
            return history.tree.drop_range::<&[u8], _>(..).map_err(|error| fail(error.into()));
        };
        // A table of rows that stays needs the tombstones of all its keys.
        let mut end = first.key().map_err(fail)?;
        tables.sort_by(|a, b| b.key_range.max().cmp(a.key_range.max()));
        for table in tables.iter().filter(|table| table.item_count > table.tombstone_count) {
            if *table.key_range.max() >= end {
                end = end.min(table.key_range.min().clone());
            }
        }
        if tables.last().is_some_and(|oldest| *oldest.key_range.max() < end) {
            history.tree.drop_range(..end).map_err(|error| fail(error.into()))?;
        }
        Ok(())
    }

    /// Returns the greatest number of overlapping tables that wait for a merge in one keyspace.
    pub(crate) fn unmerged_runs(&self) -> usize {
        self.keyspaces.iter().map(|keyspace| keyspace.tree.l0_run_count()).max().unwrap_or(0)
    }

    /// Returns whether earlier versions of a tree, and with them replaced tables, are still kept.
    pub(crate) fn has_old_versions(&self) -> bool {
        self.keyspaces.iter().any(|keyspace| keyspace.tree.version_free_list_len() > 0)
    }

    /// Returns the size of a tree, and of its largest table.
    pub(crate) fn sizes(&self, keyspace: Keyspace) -> (u64, u64) {
        let version = self.keyspaces[keyspace.slot()].tree.current_version();
        let sizes = version.iter_tables().map(|table| table.metadata.file_size);
        sizes.fold((0, 0), |(sum, largest), bytes| (sum + bytes, bytes.max(largest)))
    }

    pub(crate) fn tables(&self) -> u64 {
        self.keyspaces.iter().map(|keyspace| keyspace.table_count() as u64).sum()
    }

    /// Returns the sequence number of the next write.
    pub(crate) fn sequence(&self) -> u64 {
        self.db.supervisor.seqno.get()
    }

    /// Takes a sequence number for a batch or a flush.
    pub(crate) fn next_sequence(&self) -> u64 {
        self.db.supervisor.seqno.next()
    }

    /// Returns the sequence number below which no snapshot can see overwritten data.
    pub(super) fn watermark(&self) -> u64 {
        self.db.supervisor.snapshot_tracker.get_seqno_safe_to_gc()
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixture;
    use super::*;

    #[test]
    fn tables_written_without_workers_are_recovered_by_fjall() {
        let dir = tempfile::tempdir().unwrap();
        let trees = fixture::open(dir.path());
        fixture::put_table(&trees, "a");
        fixture::put_table(&trees, "b");
        assert_eq!(trees.tables(), 2);
        fixture::compact(&trees);
        drop(trees);
        let trees = fixture::open(dir.path());
        assert_eq!((trees.tables(), trees.keyspaces[0].tree.active_memtable().size()), (1, 0));
        assert!(fixture::has(&trees, "a") && fixture::has(&trees, "b"));
    }
}
