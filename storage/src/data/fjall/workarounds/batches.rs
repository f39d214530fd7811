//! Makes a batch ordered and atomic for readers.
//!
//! Causes: all operations of a batch have the same sequence number (fjall, `commit` in `batch/mod.rs`), so
//! nothing orders two operations on one key. A flush or merge advances the visible sequence number (lsm-tree,
//! `upgrade_version_with_seqno` in `version/super_version.rs`), even past a batch that is still being applied,
//! so a snapshot taken at an arbitrary time may see part of a batch. All readers therefore share the
//! snapshot that the writer took after its last batch.

use crate::data::WriteBatch;

/// Keeps the last operation on each key. Also sorts the keys, because a memtable inserts adjacent keys faster.
pub(crate) fn last_of_each_key(mut batch: WriteBatch) -> WriteBatch {
    batch.operations.reverse();
    batch.operations.sort_by(|a, b| (a.0.slot(), &a.1).cmp(&(b.0.slot(), &b.1)));
    batch.operations.dedup_by(|a, b| (a.0, &a.1) == (b.0, &b.1));
    batch
}

#[cfg(test)]
mod tests {
    use fjall::{AbstractTree, Readable, Snapshot};

    use super::super::{fixture, rotation};

    #[test]
    fn all_operations_of_a_batch_have_one_sequence_number() {
        let dir = tempfile::tempdir().unwrap();
        let trees = fixture::open(dir.path());
        let (before, mut batch) = (trees.sequence(), trees.db.batch());
        batch.insert(&trees.keyspaces[0], "key", "value");
        batch.remove(&trees.keyspaces[0], "key");
        batch.commit().unwrap();
        assert_eq!(trees.sequence(), before + 1);
    }

    #[test]
    fn a_flush_exposes_a_partial_batch_to_new_snapshots_but_not_to_the_published_one() {
        let dir = tempfile::tempdir().unwrap();
        let trees = fixture::open(dir.path());
        let [flushed, written, ..] = &trees.keyspaces;
        fixture::put(&trees, "key");
        assert!(rotation::seal(flushed));
        let published = trees.db.snapshot();
        // The first steps of a commit.
        written.tree.insert("half", "value", trees.db.supervisor.seqno.next());
        let sees_half = |snapshot: Snapshot| snapshot.contains_key(written, "half").unwrap();
        assert!(!sees_half(trees.db.snapshot()));
        trees.flush_sealed(flushed).unwrap();
        assert!(sees_half(trees.db.snapshot()));
        assert!(!sees_half(published));
    }
}
