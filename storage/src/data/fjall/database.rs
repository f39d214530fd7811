//! An open fjall database with the keyspaces of a shard.

use std::fmt;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use fjall::config::{CompressionPolicy, PartitioningPolicy};
use fjall::{CompressionType, Database as Fjall, KeyspaceCreateOptions, Snapshot};

use super::shared_space::SharedSpace;
use super::values::{Payloads, ValueFiles};
use super::workarounds::cache::SharedCache;
use super::workarounds::current_dir::check_current_dir;
use super::workarounds::layout::tree_bytes;
use super::workarounds::shared_workers::{SharedWorkers, without_workers};
use super::workarounds::trees::Trees;
use super::workarounds::{journal, rotation, tables, version_files, versions};
use super::{engine_error, name, policy};
use crate::Result;
use crate::data::Keyspace;
use crate::disk::dirs::remove_dir;

/// Maximum number of open tables per database. A node has hundreds of databases.
const OPEN_FILES: usize = 128;
/// Number of unmerged runs of tables at which no flush starts, because the merges are waiting for disk space. A
/// version of a tree can list 255.
const MAX_RUNS: usize = 128;

/// The workers that the databases of a node share. A flush never waits for a merge.
#[derive(Debug)]
pub(super) struct Workers {
    pub(super) flushes: SharedWorkers,
    pub(super) merges: SharedWorkers,
    /// Set once versions before 0.4 are excluded.
    pub(super) payloads: Arc<OnceLock<Payloads>>,
}

/// A database and its four keyspaces.
pub(super) struct Database {
    trees: Trees,
    space: Arc<SharedSpace>,
    payloads: Arc<OnceLock<Payloads>>,
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Database").field("path", &self.path()).finish_non_exhaustive()
    }
}

impl Database {
    /// Opens a database, creating it if absent. Its journals must have been inspected or newly created.
    pub(super) fn open(
        path: &Path,
        cache: &SharedCache,
        space: &Arc<SharedSpace>,
        shared: &Workers,
    ) -> Result<Arc<Self>> {
        let fail = |error| engine_error("open", path, error);
        check_current_dir()?;
        tables::undo(path)?;
        version_files::check_versions(path)?;
        version_files::check_trees(path, Keyspace::ALL.len())?;
        let builder = without_workers(Fjall::builder(path)).max_cached_files(Some(OPEN_FILES));
        let db = cache.open(builder).map_err(fail)?;
        let [data, index, history, meta] =
            Keyspace::ALL.map(|keyspace| db.keyspace(name(keyspace), || keyspace_options(keyspace)));
        let keyspaces =
            [data.map_err(fail)?, index.map_err(fail)?, history.map_err(fail)?, meta.map_err(fail)?];
        let trees = Trees::new(path, keyspaces, db);
        remove_dir(&path.join(versions::SCRATCH_DIR))?;
        Ok(Arc::new(Database { trees, space: space.clone(), payloads: shared.payloads.clone() }))
    }

    pub(super) fn payloads(&self) -> Option<Payloads> {
        self.payloads.get().copied()
    }

    pub(super) fn space(&self) -> &SharedSpace {
        &self.space
    }

    pub(super) fn path(&self) -> &Path {
        &self.trees.path
    }

    pub(super) fn trees(&self) -> &Trees {
        &self.trees
    }

    pub(super) fn keyspace(&self, keyspace: Keyspace) -> &fjall::Keyspace {
        &self.trees.keyspaces[keyspace.slot()]
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        self.trees.db.snapshot()
    }

    /// Returns the size of the tables, and of the rows that fjall has replayed.
    pub(super) fn size_bytes(&self) -> u64 {
        self.trees.keyspaces.iter().map(fjall::Keyspace::disk_space).sum::<u64>()
            + self.trees.memtable_bytes()
    }

    /// Returns the free space that a step of the maintenance needs.
    pub(super) fn step_bytes(&self, values: &ValueFiles) -> u64 {
        let trees = Keyspace::ALL.map(|keyspace| self.trees.sizes(keyspace));
        trees
            .into_iter()
            .map(|(bytes, largest)| policy::reserve(bytes, largest))
            .fold(values.largest_bytes(), u64::max)
    }

    /// Returns whether there is enough disk space to flush all memtables, and a buffer of this size.
    pub(super) fn has_space_to_flush(&self, buffer_bytes: u64) -> bool {
        if self.trees.unmerged_runs() >= MAX_RUNS {
            return false;
        }
        self.space.fits_flush(self.path(), self.trees.memtable_bytes() + buffer_bytes)
    }

    /// Returns whether there are enough inodes for a checkpoint.
    pub(super) fn has_inodes_for_checkpoint(&self, values: &ValueFiles) -> bool {
        self.space.fits_checkpoint(self.path(), self.trees.tables() + values.count())
    }

    /// Returns the size of the tables or of the journals, whichever is larger, since they mostly hold the
    /// same rows.
    pub(super) fn stored_bytes(&self) -> Result<u64> {
        Ok(journal::stored_bytes(self.path())?.max(tree_bytes(self.path()).sum()))
    }

    /// Returns the row counts, including versions and tombstones that are not yet compacted.
    pub(super) fn approximate_rows(&self) -> [u64; 4] {
        Keyspace::ALL.map(|keyspace| self.keyspace(keyspace).approximate_len() as u64)
    }
}

/// Returns the options for new keyspaces. Fjall persists them, so they do not affect existing keyspaces.
fn keyspace_options(keyspace: Keyspace) -> KeyspaceCreateOptions {
    // The filter and index of a full table take megabytes. Unpartitioned, they would be read entirely on
    // every cache miss. Partition on all levels, since tables move down unchanged.
    let in_blocks = || PartitioningPolicy::all(true);
    let options = rotation::keyspace_options()
        .filter_block_partitioning_policy(in_blocks())
        .index_block_partitioning_policy(in_blocks());
    match keyspace {
        // These rows repeat the keys of the data, so they are compressed from the first merge on.
        Keyspace::Index => options.data_block_compression_policy(CompressionPolicy::new([
            CompressionType::None,
            CompressionType::Lz4,
        ])),
        _ => options,
    }
}
