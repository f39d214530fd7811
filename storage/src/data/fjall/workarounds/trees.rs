//! The trees of a database: flushes and merges on the calling thread.
//!
//! Cause: fjall flushes and merges only on the workers of a database (fjall, `worker_pool.rs`). These functions
//! repeat the steps of `flush/worker.rs` and `compaction/worker.rs` on the hidden tree of a keyspace.

use std::path::PathBuf;

use fjall::{AbstractTree, Database as Fjall, PersistMode};

use crate::Result;
use crate::data::fjall::engine_error;

/// Handles of an open database. It stays locked until all clones are dropped.
#[derive(Clone)]
pub(crate) struct Trees {
    pub(crate) path: PathBuf,
    pub(crate) keyspaces: [fjall::Keyspace; 4],
    pub(crate) db: Fjall,
}

impl Trees {
    pub(crate) fn sync(&self) -> Result<()> {
        self.db.persist(PersistMode::SyncAll).map_err(|error| engine_error("fsync", &self.path, error))
    }

    /// Writes the sealed memtables of a keyspace to a table.
    ///
    /// Like fjall's workers, syncs the journal after the memtables were sealed. Otherwise a power failure
    /// could leave one keyspace's part of a batch in a table and lose the other parts with the journal.
    pub(crate) fn flush_sealed(&self, keyspace: &fjall::Keyspace) -> Result<()> {
        let tree = &keyspace.tree;
        let flushing = tree.get_flush_lock();
        let mut synced = 0;
        while synced < tree.sealed_memtable_count() {
            synced = tree.sealed_memtable_count();
            self.sync()?;
        }
        if synced > 0 {
            let flushed = tree.flush(&flushing, self.watermark());
            flushed.map_err(|error| engine_error("flush", &self.path, error.into()))?;
        }
        Ok(())
    }

    /// Merges tables of a keyspace until its strategy finds nothing to do.
    pub(crate) fn merge(&self, keyspace: &fjall::Keyspace) -> Result<()> {
        loop {
            let before = keyspace.tree.current_version().id();
            let merged = keyspace.tree.compact(keyspace.config.compaction_strategy.clone(), self.watermark());
            merged.map_err(|error| engine_error("compact", &self.path, error.into()))?;
            if keyspace.tree.current_version().id() == before {
                return Ok(());
            }
        }
    }

    /// Rewrites all tables of all keyspaces.
    pub(crate) fn compact(&self) -> Result<()> {
        let compacted = self.keyspaces.iter().try_for_each(fjall::Keyspace::major_compact);
        compacted.map_err(|error| engine_error("compact", &self.path, error))
    }

    pub(crate) fn tables(&self) -> u64 {
        self.keyspaces.iter().map(|keyspace| keyspace.table_count() as u64).sum()
    }

    /// Returns the sequence number of the next write.
    pub(crate) fn sequence(&self) -> u64 {
        self.db.supervisor.seqno.get()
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
        trees.compact().unwrap();
        drop(trees);
        let trees = fixture::open(dir.path());
        assert_eq!((trees.tables(), trees.keyspaces[0].tree.active_memtable().size()), (1, 0));
        assert!(fixture::has(&trees, "a") && fixture::has(&trees, "b"));
    }
}
