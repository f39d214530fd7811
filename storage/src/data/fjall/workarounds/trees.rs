//! The trees of a database, and the maintenance that fjall's own workers do not perform for them: flushes,
//! merges and the release of old versions.

use std::path::PathBuf;

use fjall::{AbstractTree, Database as Fjall, PersistMode};

use super::engine_error;
use crate::Result;

/// Handles of an open database. It stays locked until all clones are dropped.
#[derive(Clone)]
pub(super) struct Trees {
    pub(super) path: PathBuf,
    pub(super) keyspaces: [fjall::Keyspace; 4],
    pub(super) db: Fjall,
}

impl Trees {
    pub(super) fn sync(&self) -> Result<()> {
        self.db.persist(PersistMode::SyncAll).map_err(|error| engine_error("fsync", &self.path, error))
    }

    /// Writes the sealed memtables of a keyspace to a table.
    ///
    /// Like fjall's workers, syncs the journal after the memtables were sealed. Otherwise a power failure
    /// could leave one keyspace's part of a batch in a table and lose the other parts with the journal.
    pub(super) fn flush_sealed(&self, keyspace: &fjall::Keyspace) -> Result<()> {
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
    pub(super) fn merge(&self, keyspace: &fjall::Keyspace) -> Result<()> {
        loop {
            let before = keyspace.tree.current_version().id();
            let merged = keyspace.tree.compact(keyspace.config.compaction_strategy.clone(), self.watermark());
            merged.map_err(|error| engine_error("compact", &self.path, error.into()))?;
            if keyspace.tree.current_version().id() == before {
                return Ok(());
            }
        }
    }

    /// Drops the memtables and tables of old versions that no snapshot needs. Fjall does this only at its
    /// next rotation, which never happens in an idle database. It recounts its snapshots on every 10,000th
    /// close.
    pub(super) fn forget_versions(&self) {
        for _ in 0..10_000 {
            drop(self.db.snapshot());
        }
        for keyspace in &self.keyspaces {
            let forgotten =
                keyspace.tree.get_version_history_lock().maintenance(keyspace.path(), self.watermark());
            if let Err(error) = forgotten {
                tracing::warn!(?error, path = %self.path.display(), "failed to remove old versions");
            }
        }
    }

    /// Returns the sequence number below which no snapshot can see overwritten data.
    fn watermark(&self) -> u64 {
        self.db.supervisor.snapshot_tracker.get_seqno_safe_to_gc()
    }
}
