//! Memtables are rotated by this crate, never by fjall.
//!
//! Cause: fjall limits each memtable separately, with no budget across databases. Every write to a full
//! memtable queues another rotation request, and the worker that handles one then blocks while sending to the
//! same bounded queue (fjall, `request_rotation` and `inner_rotate_memtable` in `keyspace/mod.rs`). The calls
//! that measure and rotate a memtable are hidden.

use std::path::Path;

use fjall::{AbstractTree, Keyspace, KeyspaceCreateOptions};

use crate::Result;
use crate::data::fjall::engine_error;

/// Maximum number of sealed memtables per keyspace waiting to be flushed. At four, fjall makes writers sleep
/// in steps of 100 ms (`local_backpressure`).
pub(crate) const SEALED_LIMIT: usize = 2;
/// Memtable size limit given to fjall, so large that fjall never rotates on its own.
const NEVER_ROTATE_BYTES: u64 = 1 << 50;

/// Returns the options of a keyspace that fjall never rotates.
pub(crate) fn keyspace_options() -> KeyspaceCreateOptions {
    KeyspaceCreateOptions::default().max_memtable_size(NEVER_ROTATE_BYTES)
}

/// Returns the size of the active memtable without visiting the old versions of the tree.
pub(crate) fn active_bytes(keyspace: &Keyspace) -> u64 {
    keyspace.tree.active_memtable().size()
}

pub(crate) fn sealed_count(keyspace: &Keyspace) -> usize {
    keyspace.tree.sealed_memtable_count()
}

/// Hands the active memtable to the workers of the database at `path`.
pub(crate) fn rotate(keyspace: &Keyspace, path: &Path) -> Result<()> {
    keyspace.rotate_memtable().map(drop).map_err(|error| engine_error("rotate", path, error))
}

/// Seals the active memtable without queuing a flush, and returns `false` if it was empty. The caller must
/// exclude writes.
pub(crate) fn seal(keyspace: &Keyspace) -> bool {
    keyspace.tree.rotate_memtable().is_some()
}

#[cfg(test)]
mod tests {
    use super::super::fixture;
    use super::*;

    #[test]
    fn rotating_queues_a_flush_and_sealing_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let trees = fixture::open(dir.path());
        let keyspace = &trees.keyspaces[0];
        assert!(!seal(keyspace));
        fixture::put(&trees, "a");
        let bytes = active_bytes(keyspace);
        assert!(bytes > 0 && seal(keyspace));
        assert_eq!(trees.db.outstanding_flushes(), 0);
        fixture::put(&trees, "b");
        rotate(keyspace, dir.path()).unwrap();
        assert_eq!(trees.db.outstanding_flushes(), 1);
        assert_eq!((active_bytes(keyspace), sealed_count(keyspace)), (0, 2));
    }

    #[test]
    fn fjall_does_not_stall_writers_at_the_limit_of_sealed_memtables() {
        fixture::without_blocking(|| {
            let dir = tempfile::tempdir().unwrap();
            let trees = fixture::open(dir.path());
            // A flush of the whole database seals one more than the limit.
            for _ in 0..=SEALED_LIMIT {
                fixture::put(&trees, "key");
                assert!(seal(&trees.keyspaces[0]));
            }
            fixture::put(&trees, "key");
        });
    }
}
