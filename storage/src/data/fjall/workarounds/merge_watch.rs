//! Pauses table merges while disk space is low.
//!
//! Cause: fjall cannot pause a merge, and a merge that fails poisons the database (fjall, `worker_pool.rs`). A
//! compaction filter is called for each row, after the locks of the tree were released (lsm-tree,
//! `compaction/worker.rs`), so it can wait without blocking writes or flushes.

use std::path::PathBuf;
use std::sync::Arc;

use fjall::LsmError;
use fjall::compaction::filter::{CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor};

use super::layout::tree_bytes;
use crate::data::fjall::shared_space::{SharedSpace, merge_bytes};
use crate::disk::Margin;

/// Bytes that a merge writes between two checks of the free space.
const MERGE_STEP: u64 = 1 << 20;

/// A node that stops does not wait for a merge in a larger tree.
const ABANDONED_BYTES: u64 = 512 << 20;

/// Throttles the merges of one keyspace.
#[derive(Debug)]
pub(in crate::data::fjall) struct MergeWatch {
    pub(in crate::data::fjall) space: Arc<SharedSpace>,
    /// Path of the database.
    pub(in crate::data::fjall) path: PathBuf,
}

impl Factory for MergeWatch {
    fn name(&self) -> &str {
        "room"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(Merge {
            space: self.space.clone(),
            path: self.path.clone(),
            begun: None,
            unseen: MERGE_STEP,
        })
    }
}

/// A merge in progress, as a filter that keeps every row.
struct Merge {
    space: Arc<SharedSpace>,
    path: PathBuf,
    /// The size with which the merge was registered.
    begun: Option<u64>,
    /// Bytes since the last check of the free space. The first row also triggers a check, because many small
    /// merges can fill a disk too.
    unseen: u64,
}

impl CompactionFilter for Merge {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        if self.begun.is_none() {
            let bytes = merge_bytes(tree_bytes(&self.path).max().unwrap_or(0));
            self.space.begin_merge(&self.path, bytes);
            self.begun = Some(bytes);
        }
        self.unseen += (item.key().len() + item.value()?.len()) as u64;
        if self.unseen >= MERGE_STEP {
            let is_abandoned = self.space.is_stopped() && self.begun > Some(ABANDONED_BYTES);
            if is_abandoned || !self.space.wait_for_space(&self.path, self.unseen, Margin::Merge) {
                return Err(LsmError::Io(std::io::ErrorKind::StorageFull.into()));
            }
            self.unseen = 0;
        }
        Ok(Default::default())
    }
}

impl Drop for Merge {
    fn drop(&mut self) {
        if let Some(bytes) = self.begun {
            self.space.end_merge(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixture;
    use super::*;
    use crate::disk::Space;

    #[test]
    fn a_paused_merge_blocks_neither_writes_nor_flushes() {
        fixture::without_blocking(|| {
            let (dir, space) = (tempfile::tempdir().unwrap(), Arc::new(SharedSpace::default()));
            let watch: Arc<dyn Factory> =
                Arc::new(MergeWatch { space: space.clone(), path: dir.path().to_owned() });
            let builder = fixture::builder(dir.path())
                .with_compaction_filter_factories(Arc::new(move |_| Some(watch.clone())));
            let trees = fixture::trees(dir.path(), builder.open().unwrap());
            fixture::put_table(&trees, "a");
            fixture::put_table(&trees, "b");
            space.hold_back();
            space.set_withheld(Space::UNLIMITED);
            std::thread::scope(|scope| {
                let merging = scope.spawn(|| trees.compact().unwrap());
                while !space.was_wanted() {
                    assert!(!merging.is_finished(), "the merge was not paused");
                    std::thread::yield_now();
                }
                fixture::put_table(&trees, "c");
                space.set_withheld(Space::bytes(0));
            });
            assert_eq!(trees.tables(), 2);
        });
    }
}
