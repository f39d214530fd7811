//! Releases the memtables and tables of old tree versions in an idle database.
//!
//! Cause: fjall drops old versions when it rotates a memtable (fjall, `inner_rotate_memtable` in
//! `keyspace/mod.rs`), which never happens in an idle database. Which versions may go depends on a watermark
//! that only a private function updates. Closing every 10,000th snapshot also calls that function (`close_raw`
//! in `snapshot_tracker.rs`). A version goes only if its successor is below the watermark (lsm-tree,
//! `maintenance` in `version/super_version.rs`), so the sequence number must advance first.

use fjall::AbstractTree;

use super::trees::Trees;

/// Number of closed snapshots after which fjall updates its watermark.
const CLOSES_PER_UPDATE: usize = 10_000;

impl Trees {
    /// Publishes an unused sequence number, so that older versions can be released.
    pub(crate) fn advance(&self) {
        let supervisor = &self.db.supervisor;
        supervisor.snapshot_tracker.publish(supervisor.seqno.next());
    }

    /// Drops the memtables and tables of old versions that no snapshot needs.
    pub(crate) fn forget_versions(&self) {
        for _ in 0..CLOSES_PER_UPDATE {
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
}

#[cfg(test)]
mod tests {
    use super::super::fixture;
    use super::*;

    #[test]
    fn fjall_updates_its_watermark_after_a_fixed_number_of_closed_snapshots() {
        let dir = tempfile::tempdir().unwrap();
        let trees = fixture::open(dir.path());
        let closes_until_update = || {
            trees.advance();
            let before = trees.watermark();
            (1..=CLOSES_PER_UPDATE).find(|_| {
                drop(trees.db.snapshot());
                trees.watermark() > before
            })
        };
        assert!(closes_until_update().is_some());
        assert_eq!(closes_until_update(), Some(CLOSES_PER_UPDATE));
    }

    #[test]
    fn a_flushed_memtable_is_released_only_after_the_sequence_number_advances() {
        let dir = tempfile::tempdir().unwrap();
        let trees = fixture::open(dir.path());
        fixture::put_table(&trees, "key");
        let held = || trees.keyspaces[0].tree.version_memtable_size_sum();
        trees.forget_versions();
        assert!(held() > 0);
        trees.advance();
        trees.forget_versions();
        assert_eq!(held(), 0);
    }
}
