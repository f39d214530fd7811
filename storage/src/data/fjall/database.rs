//! An open fjall database with the keyspaces of a shard. Together with `trees`, this module holds every use
//! of fjall's undocumented API: rotation, memtable sizes, a shared cache, and running without workers.

use std::fmt;
use std::path::Path;
use std::sync::{Arc, Mutex};

use fjall::compaction::filter::Factory;
use fjall::config::PartitioningPolicy;
use fjall::{AbstractTree, CompressionType, Database as Fjall, KeyspaceCreateOptions, PersistMode, Snapshot};

use super::shared_space::{MergeWatch, SharedSpace, merge_bytes, tree_bytes};
use super::shared_workers::{Member, SharedWorkers};
use super::trees::Trees;
use super::{check_current_dir, engine_error, journal, name};
use crate::data::{Durability, Keyspace, WriteBatch};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// Memtable size limit given to fjall, so large that fjall never rotates on its own.
const NEVER_ROTATE_BYTES: u64 = 1 << 50;
/// Journal size above which fjall would ask its workers to rotate. This crate rotates long before that.
const JOURNALS_BYTES: u64 = 8 << 30;
/// Maximum number of open tables per database. A node has hundreds of databases.
const OPEN_FILES: usize = 128;
/// Size of journals and tables at which a database gets its own workers.
pub(super) const SMALL_BYTES: u64 = 8 << 20;
/// Journal overhead per row.
const ROW_BYTES: u64 = 21;

/// The block cache that the databases of a node share.
pub(super) struct SharedCache(fjall::Config);

impl fmt::Debug for SharedCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedCache").field("capacity", &self.0.cache.capacity()).finish()
    }
}

impl SharedCache {
    pub(super) fn new(bytes: u64) -> Self {
        // The cache type has no public name, so a configuration carries it. Nothing is opened here. The path
        // is absolute because the current directory may no longer exist.
        SharedCache(Fjall::builder("/").cache_size(bytes).into_config())
    }
}

/// The purpose for which a database is opened.
#[derive(Debug, Clone, Copy)]
pub(super) enum Purpose<'a> {
    /// Serving a shard, with this many flush and compaction workers.
    Serve(usize),
    /// Serving a shard without its own workers. Holds the size of its files, which is below [`SMALL_BYTES`].
    ServeSmall(&'a SharedWorkers, u64),
    /// Reading a checkpoint, which is not modified.
    Read,
}

/// A database and its four keyspaces.
pub(super) struct Database {
    small: Option<Small>,
    trees: Trees,
    room: Arc<SharedSpace>,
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

/// The memtable sizes of one keyspace.
#[derive(Debug, Clone, Copy)]
pub(super) struct MemtableSizes {
    pub(super) active: u64,
    /// Total of the active and sealed memtables and of those that an open view still needs.
    pub(super) all: u64,
    pub(super) sealed: usize,
}

/// A tree pinned at one of its versions.
pub(super) struct FrozenTree<V> {
    pub(super) keyspace: Keyspace,
    pub(super) version: u64,
    /// Table ids, with the xxh3-128 of their files.
    pub(super) tables: Vec<(u64, u128)>,
    /// Prevents deletion of the files.
    _held: V,
}

impl Database {
    /// Opens a database, creating it if absent. Its journals must have been inspected or newly created.
    pub(super) fn open(
        path: &Path,
        cache: &SharedCache,
        room: &Arc<SharedSpace>,
        purpose: Purpose<'_>,
    ) -> Result<Arc<Self>> {
        let fail = |error| engine_error("open", path, error);
        check_current_dir()?;
        journal::check_versions(path)?;
        let workers = match purpose {
            Purpose::Serve(workers) => workers,
            Purpose::ServeSmall(..) | Purpose::Read => 0,
        };
        let merges: Arc<dyn Factory> = Arc::new(MergeWatch { room: room.clone(), path: path.to_owned() });
        let mut config = Fjall::builder(path)
            .worker_threads_unchecked(workers)
            .journal_compression(CompressionType::Lz4)
            .max_journaling_size(JOURNALS_BYTES)
            .max_cached_files(Some(OPEN_FILES))
            .with_compaction_filter_factories(Arc::new(move |_| Some(merges.clone())))
            .into_config();
        config.cache = cache.0.cache.clone();
        let db = Fjall::open(config).map_err(fail)?;
        let [data, index, history, meta] =
            Keyspace::ALL.map(|keyspace| db.keyspace(name(keyspace), keyspace_options));
        let keyspaces =
            [data.map_err(fail)?, index.map_err(fail)?, history.map_err(fail)?, meta.map_err(fail)?];
        let trees = Trees { path: path.to_owned(), keyspaces, db };
        let small = match purpose {
            Purpose::ServeSmall(workers, bytes) => {
                Some(Small { workers: workers.add(trees.clone()), bytes: Mutex::new(bytes) })
            }
            Purpose::Serve(_) | Purpose::Read => None,
        };
        Ok(Arc::new(Database { small, trees, room: room.clone() }))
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
        self.room.await_batch(self.path(), bytes)?;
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
            small.workers.check()?;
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

    /// Returns whether there is enough disk space to flush all memtables.
    pub(super) fn has_space_to_flush(&self) -> bool {
        let memtables = Keyspace::ALL.iter().map(|&keyspace| self.memtable_sizes(keyspace).all).sum();
        self.room.fits_flush(self.path(), memtables)
    }

    /// Returns whether there are enough inodes for a checkpoint.
    pub(super) fn has_inodes_for_checkpoint(&self) -> bool {
        self.room.fits_checkpoint(self.path(), self.tables())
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
        let tree = &self.keyspace(keyspace).tree;
        let active = tree.active_memtable().size();
        MemtableSizes {
            active,
            all: tree.version_memtable_size_sum().max(active),
            sealed: tree.sealed_memtable_count(),
        }
    }

    /// Hands the active memtable to a worker, which syncs the journal and writes a table.
    pub(super) fn rotate(&self, keyspace: Keyspace) -> Result<()> {
        if let Some(small) = &self.small {
            small.workers.check()?;
            let _writing = small.bytes.lock().unpoisoned();
            if self.keyspace(keyspace).tree.rotate_memtable().is_some() {
                small.workers.wake();
            }
            return Ok(());
        }
        let rotated = self.keyspace(keyspace).rotate_memtable();
        rotated.map(drop).map_err(|error| engine_error("rotate", self.path(), error))
    }

    /// Flushes all memtables on this thread, without waiting for a worker that is compacting. The flush is
    /// complete if there are no concurrent writes.
    ///
    /// Fjall blocks writers while it syncs its journal, so most of the journal is first synced directly.
    ///
    /// # Errors
    /// [`Error::Full`] if there is no disk space for the tables. Nothing was started in that case.
    pub(super) fn flush(&self) -> Result<()> {
        if !self.has_space_to_flush() {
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

    /// Rewrites all tables of all keyspaces.
    pub(super) fn compact(&self) -> Result<()> {
        let compacted = self.trees.keyspaces.iter().try_for_each(fjall::Keyspace::major_compact);
        compacted.map_err(|error| engine_error("compact", self.path(), error))
    }

    /// Returns the sequence number of the next write.
    pub(super) fn sequence(&self) -> u64 {
        self.trees.db.supervisor.seqno.get()
    }

    /// Returns the row counts, including versions and tombstones that are not yet compacted.
    pub(super) fn approximate_rows(&self) -> [u64; 4] {
        Keyspace::ALL.map(|keyspace| self.keyspace(keyspace).approximate_len() as u64)
    }

    pub(super) fn tables(&self) -> u64 {
        self.trees.keyspaces.iter().map(|keyspace| keyspace.table_count() as u64).sum()
    }

    /// Returns the directory of a keyspace's tree, relative to the database.
    pub(super) fn tree_dir(&self, keyspace: Keyspace) -> String {
        format!("keyspaces/{}", self.keyspace(keyspace).id())
    }

    /// Pins the current version of a tree. Its tables stay on disk until the result is dropped.
    pub(super) fn frozen_tree(&self, keyspace: Keyspace) -> FrozenTree<impl Sized + use<>> {
        let version = self.keyspace(keyspace).tree.current_version();
        let tables = version.iter_tables().map(|table| (table.id(), table.checksum().into_u128())).collect();
        FrozenTree { keyspace, version: version.id(), tables, _held: version }
    }

    /// Publishes an unused sequence number, so that older versions can be released. The caller must exclude
    /// writes; otherwise a partially applied batch with a lower number would become visible.
    pub(super) fn advance(&self) {
        let supervisor = &self.trees.db.supervisor;
        supervisor.snapshot_tracker.publish(supervisor.seqno.next());
    }

    /// See [`Trees::forget_versions`].
    pub(super) fn forget_versions(&self) {
        self.trees.forget_versions();
    }
}

/// Returns the options for new keyspaces. Fjall persists them, so they do not affect existing keyspaces.
fn keyspace_options() -> KeyspaceCreateOptions {
    // The filter and index of a full table take megabytes. Unpartitioned, they would be read entirely on
    // every cache miss. Partition on all levels, since tables move down unchanged.
    let in_blocks = || PartitioningPolicy::all(true);
    KeyspaceCreateOptions::default()
        .max_memtable_size(NEVER_ROTATE_BYTES)
        .filter_block_partitioning_policy(in_blocks())
        .index_block_partitioning_policy(in_blocks())
}
