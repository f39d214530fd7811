//! An open fjall database with the keyspaces of a shard.

use std::fmt;
use std::path::Path;
use std::sync::{Arc, Mutex};

use fjall::compaction::filter::Factory;
use fjall::config::{CompressionPolicy, PartitioningPolicy};
use fjall::{CompressionType, Database as Fjall, KeyspaceCreateOptions, PersistMode, Snapshot};

use super::shared_space::{SharedSpace, merge_bytes};
use super::workarounds::cache::SharedCache;
use super::workarounds::current_dir::check_current_dir;
use super::workarounds::layout::tree_bytes;
use super::workarounds::merge_watch::MergeWatch;
use super::workarounds::rotation::{self, MemtableSizes};
use super::workarounds::shared_workers::{Member, SharedWorkers, with_workers};
use super::workarounds::trees::{MERGE_TABLES, Trees};
use super::workarounds::{journal, tables, version_files};
use super::{engine_error, name};
use crate::data::{Durability, Keyspace, WriteBatch};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// Journal size above which fjall would ask its workers to rotate. This crate rotates long before that.
const JOURNALS_BYTES: u64 = 8 << 30;
/// Maximum number of open tables per database. A node has hundreds of databases.
const OPEN_FILES: usize = 128;
/// Size of journals and tables at which a database that writes to its journal gets its own workers.
pub(super) const SMALL_BYTES: u64 = 8 << 20;
/// Journal overhead per row.
const ROW_BYTES: u64 = 21;

/// Number of unmerged runs of tables at which no flush starts, because the merges are waiting for disk space. A
/// version of a tree can list 255.
const MAX_RUNS: usize = 128;

/// The workers that the databases of a node share. A flush never waits for a merge.
#[derive(Debug)]
pub(super) struct Workers {
    pub(super) flushes: SharedWorkers,
    pub(super) merges: SharedWorkers,
}

/// The purpose for which a database is opened.
#[derive(Debug, Clone, Copy)]
pub(super) enum Purpose {
    /// Serving a shard, with this many flush and compaction workers.
    Serve(usize),
    /// Serving a shard without its own workers. Holds the size of its files.
    ServeSmall(u64),
    /// Reading a checkpoint, which is not modified.
    Read,
}

/// A database and its four keyspaces.
pub(super) struct Database {
    small: Option<Small>,
    merges: Arc<Member>,
    trees: Trees,
    space: Arc<SharedSpace>,
}

/// State of a database that uses the shared workers.
struct Small {
    workers: Member,
    /// Approximate size of the files. Locked while a batch is written, so that no memtable is sealed with a
    /// partial batch.
    bytes: Mutex<u64>,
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
        purpose: Purpose,
    ) -> Result<Arc<Self>> {
        let fail = |error| engine_error("open", path, error);
        check_current_dir()?;
        tables::undo(path)?;
        version_files::check_versions(path)?;
        let workers = match purpose {
            Purpose::Serve(workers) => workers,
            Purpose::ServeSmall(..) | Purpose::Read => 0,
        };
        let merges: Arc<dyn Factory> = Arc::new(MergeWatch { space: space.clone(), path: path.to_owned() });
        let builder = with_workers(Fjall::builder(path), workers)
            .journal_compression(CompressionType::Lz4)
            .max_journaling_size(JOURNALS_BYTES)
            .max_cached_files(Some(OPEN_FILES))
            .with_compaction_filter_factories(Arc::new(move |_| Some(merges.clone())));
        let db = cache.open(builder).map_err(fail)?;
        let [data, index, history, meta] =
            Keyspace::ALL.map(|keyspace| db.keyspace(name(keyspace), || keyspace_options(keyspace)));
        let keyspaces =
            [data.map_err(fail)?, index.map_err(fail)?, history.map_err(fail)?, meta.map_err(fail)?];
        let trees = Trees::new(path, keyspaces, db);
        let merged = trees.clone();
        // Only a database without its own workers drops the tables of its history instead.
        let history_runs = if workers == 0 { MERGE_TABLES } else { 0 };
        let merges = Arc::new(shared.merges.add(move || merged.merge_all(history_runs)));
        let small = match purpose {
            Purpose::ServeSmall(bytes) => {
                // The previous process may have exited before a merge.
                if trees.unmerged_runs() >= MERGE_TABLES {
                    merges.wake();
                }
                let (trees, merges) = (trees.clone(), merges.clone());
                let workers = shared.flushes.add(move || {
                    trees.forget_versions();
                    trees.keyspaces.iter().try_for_each(|keyspace| trees.flush_sealed(keyspace))?;
                    merges.wake();
                    Ok(())
                });
                Some(Small { workers, bytes: Mutex::new(bytes) })
            }
            Purpose::Serve(_) | Purpose::Read => None,
        };
        Ok(Arc::new(Database { small, merges, trees, space: space.clone() }))
    }

    /// Fails once a job of the shared workers has failed.
    pub(super) fn check(&self) -> Result<()> {
        self.small.iter().try_for_each(|small| small.workers.check())?;
        self.merges.check()
    }

    /// Asks the shared workers to merge the new tables.
    pub(super) fn merge_soon(&self) {
        self.merges.wake();
    }

    /// Returns whether the database uses the shared workers.
    pub(super) fn is_small(&self) -> bool {
        self.small.is_some()
    }

    /// Returns whether the database should be reopened with its own workers. Returns `true` once, and again
    /// after further writes in case reopening failed.
    pub(super) fn take_outgrown(&self) -> bool {
        let Some(small) = &self.small else { return false };
        let mut bytes = small.bytes.lock().unpoisoned();
        let outgrown = *bytes >= SMALL_BYTES;
        if outgrown {
            *bytes = SMALL_BYTES / 2;
        }
        outgrown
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

    /// Writes a batch without duplicate keys. Waits for free disk space.
    pub(super) fn write(&self, batch: WriteBatch, durability: Durability) -> Result<()> {
        let bytes =
            batch.operations.iter().map(|(_, key, value)| key.len() + value.as_ref().map_or(0, |v| v.len()));
        let bytes = bytes.sum::<usize>() as u64;
        self.space.await_batch(self.path(), bytes)?;
        let mode = match durability {
            Durability::Later => PersistMode::Buffer,
            Durability::Now => PersistMode::SyncData,
        };
        let mut commit = self.trees.db.batch().durability(Some(mode));
        for (keyspace, key, value) in &batch.operations {
            match value {
                Some(value) => commit.insert(self.keyspace(*keyspace), &key[..], &value[..]),
                None => commit.remove(self.keyspace(*keyspace), &key[..]),
            }
        }
        let mut writing = None;
        if let Some(small) = &self.small {
            self.check()?;
            **writing.insert(small.bytes.lock().unpoisoned()) +=
                bytes + ROW_BYTES * batch.operations.len() as u64;
        }
        commit.commit().map_err(|error| engine_error("write", self.path(), error))
    }

    pub(super) fn sync(&self) -> Result<()> {
        self.trees.sync()
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.trees
            .db
            .disk_space()
            .unwrap_or_else(|_| self.trees.keyspaces.iter().map(fjall::Keyspace::disk_space).sum())
    }

    /// Returns the maximum output size of the largest table merge.
    pub(super) fn merge_bytes(&self) -> u64 {
        merge_bytes(self.trees.keyspaces.iter().map(fjall::Keyspace::disk_space).max().unwrap_or(0))
    }

    /// Returns whether there is enough disk space to flush all memtables, and a buffer of this size.
    pub(super) fn has_space_to_flush(&self, buffer_bytes: u64) -> bool {
        let memtables: u64 = Keyspace::ALL.iter().map(|&keyspace| self.memtable_sizes(keyspace).all).sum();
        if self.trees.unmerged_runs() >= MAX_RUNS {
            self.merge_soon();
            return false;
        }
        self.space.fits_flush(self.path(), memtables + buffer_bytes)
    }

    /// Returns whether there are enough inodes for a checkpoint.
    pub(super) fn has_inodes_for_checkpoint(&self) -> bool {
        self.space.fits_checkpoint(self.path(), self.trees.tables())
    }

    /// Returns the size of the tables or of the journals, whichever is larger, since they mostly hold the
    /// same rows.
    pub(super) fn stored_bytes(&self) -> Result<u64> {
        Ok(journal::stored_bytes(self.path())?.max(tree_bytes(self.path()).sum()))
    }

    pub(super) fn journals(&self) -> usize {
        self.trees.db.journal_count()
    }

    pub(super) fn memtable_sizes(&self, keyspace: Keyspace) -> MemtableSizes {
        rotation::memtable_sizes(self.keyspace(keyspace))
    }

    /// Hands the active memtable to a worker, which syncs the journal and writes a table.
    pub(super) fn rotate(&self, keyspace: Keyspace) -> Result<()> {
        if let Some(small) = &self.small {
            self.check()?;
            let _writing = small.bytes.lock().unpoisoned();
            if rotation::seal(self.keyspace(keyspace)) {
                small.workers.wake();
            }
            return Ok(());
        }
        rotation::rotate(self.keyspace(keyspace), self.path())
    }

    /// Flushes all memtables on this thread, without waiting for a worker that is compacting. The flush is
    /// complete if there are no concurrent writes.
    ///
    /// Fjall blocks writers while it syncs its journal, so most of the journal is first synced directly.
    ///
    /// # Errors
    /// [`Error::Full`] if there is no disk space for the tables. Nothing was started in that case.
    pub(super) fn flush(&self) -> Result<()> {
        if !self.has_space_to_flush(0) {
            return Err(Error::Full { path: self.path().to_owned() });
        }
        for (_, path) in journal::journals(self.path())? {
            match std::fs::File::open(&path).and_then(|file| file.sync_data()) {
                // The journal was flushed and removed.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                other => other.map_err(|error| Error::io("fsync", path, error))?,
            }
        }
        self.sync()?;
        for keyspace in Keyspace::ALL {
            self.rotate(keyspace)?;
            self.trees.flush_sealed(self.keyspace(keyspace))?;
        }
        Ok(())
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
