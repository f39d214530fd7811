//! An open fjall database with the keyspaces of a shard, and with `trees` every call of fjall that its public
//! documentation does not promise: rotation, sizes of memtables, a shared cache, no workers.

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

/// Fjall's own rotation never starts below this.
const NEVER_ROTATE_BYTES: u64 = 1 << 50;
/// Above this fjall would ask its workers to rotate; ours has rotated long before.
const JOURNALS_BYTES: u64 = 8 << 30;
/// Tables that a database keeps open: a node has hundreds of databases.
const OPEN_FILES: usize = 128;
/// From so many bytes of journals and tables on, a database has workers of its own.
pub(super) const SMALL_BYTES: u64 = 8 << 20;
/// What the journal adds to a row.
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
        // The type of the cache has no public name: a configuration carries it. Nothing is opened, and an absolute path
        // needs no current directory, which may be gone.
        SharedCache(Fjall::builder("/").cache_size(bytes).into_config())
    }
}

/// Who opens a database.
#[derive(Debug, Clone, Copy)]
pub(super) enum Purpose<'a> {
    /// A shard: with so many workers that flush and compact.
    Serve(usize),
    /// A shard whose files have so many bytes, fewer than [`SMALL_BYTES`]: without workers of its own.
    ServeSmall(&'a SharedWorkers, u64),
    /// A reader of a checkpoint: nothing in it changes.
    Read,
}

/// A database and its four keyspaces.
pub(super) struct Database {
    small: Option<Small>,
    trees: Trees,
    room: Arc<SharedSpace>,
}

/// What a database has in place of workers of its own.
struct Small {
    workers: Member,
    /// About what its files have. Locked while a batch is written: no memtable may be sealed with half of one.
    bytes: Mutex<u64>,
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Database").field("path", &self.path()).finish_non_exhaustive()
    }
}

/// What the memtables of one keyspace weigh.
#[derive(Debug, Clone, Copy)]
pub(super) struct MemtableSizes {
    pub(super) active: u64,
    /// Active, sealed, and those that an open view still needs.
    pub(super) all: u64,
    pub(super) sealed: usize,
}

/// A tree at one of its versions.
pub(super) struct FrozenTree<V> {
    pub(super) keyspace: Keyspace,
    pub(super) version: u64,
    /// Numbers of the tables, with the xxh3-128 of their files.
    pub(super) tables: Vec<(u64, u128)>,
    /// Keeps the files.
    _held: V,
}

impl Database {
    /// Opens a database, making it when absent. Its journals were looked at, or just made.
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

    /// Whether it uses the shared workers.
    pub(super) fn is_small(&self) -> bool {
        self.small.is_some()
    }

    /// Whether it is time to open it anew with workers of its own. Says so once; and again after some more writes, in case that
    /// did not work.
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

    /// Writes a batch in which no key comes twice. Waits for room.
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

    /// What the largest merge of tables may write.
    pub(super) fn merge_bytes(&self) -> u64 {
        merge_bytes(self.trees.keyspaces.iter().map(fjall::Keyspace::disk_space).max().unwrap_or(0))
    }

    /// Whether all memtables can be written to tables now.
    pub(super) fn has_room_to_flush(&self) -> bool {
        let memtables = Keyspace::ALL.iter().map(|&keyspace| self.memtable_sizes(keyspace).all).sum();
        self.room.fits_flush(self.path(), memtables)
    }

    /// Whether there are enough inodes for a checkpoint.
    pub(super) fn has_inodes_for_checkpoint(&self) -> bool {
        self.room.fits_checkpoint(self.path(), self.tables())
    }

    /// Bytes of the tables or of the journals, whichever is more: they mostly hold the same rows.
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

    /// Writes all memtables to tables, on this thread: it waits for no worker that compacts. Complete when
    /// nobody writes meanwhile.
    ///
    /// Writers wait while fjall syncs its journal, so most of it is synced beside fjall before.
    ///
    /// # Errors
    /// [`Error::Full`] when there is no room for the tables: nothing was begun.
    pub(super) fn flush(&self) -> Result<()> {
        if !self.has_room_to_flush() {
            return Err(Error::Full { path: self.path().to_owned() });
        }
        for (_, path) in journal::journals(self.path())? {
            match std::fs::File::open(&path).and_then(|file| file.sync_data()) {
                // It was flushed and removed.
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

    /// The number that the next write takes.
    pub(super) fn sequence(&self) -> u64 {
        self.trees.db.supervisor.seqno.get()
    }

    /// Rows, with versions and tombstones that are not compacted yet.
    pub(super) fn approximate_rows(&self) -> [u64; 4] {
        Keyspace::ALL.map(|keyspace| self.keyspace(keyspace).approximate_len() as u64)
    }

    pub(super) fn tables(&self) -> u64 {
        self.trees.keyspaces.iter().map(|keyspace| keyspace.table_count() as u64).sum()
    }

    /// Where a keyspace's tree lies, below the database.
    pub(super) fn tree_dir(&self, keyspace: Keyspace) -> String {
        format!("keyspaces/{}", self.keyspace(keyspace).id())
    }

    /// The tables of a tree at its present version. They stay on disk while the result lives.
    pub(super) fn frozen_tree(&self, keyspace: Keyspace) -> FrozenTree<impl Sized + use<>> {
        let version = self.keyspace(keyspace).tree.current_version();
        let tables = version.iter_tables().map(|table| (table.id(), table.checksum().into_u128())).collect();
        FrozenTree { keyspace, version: version.id(), tables, _held: version }
    }

    /// Passes a sequence number that no row has, so that what was there before can be forgotten. The
    /// caller excludes writes: else a batch with a lower number would become visible half applied.
    pub(super) fn advance(&self) {
        let supervisor = &self.trees.db.supervisor;
        supervisor.snapshot_tracker.publish(supervisor.seqno.next());
    }

    /// See [`Trees::forget_versions`].
    pub(super) fn forget_versions(&self) {
        self.trees.forget_versions();
    }
}

/// Fjall stores these with a keyspace: they are for new ones only.
fn keyspace_options() -> KeyspaceCreateOptions {
    // The filter and the index of a full table have megabytes. In one piece, each read that misses the cache reads all of it.
    // On all levels, since tables move down as they are.
    let in_blocks = || PartitioningPolicy::all(true);
    KeyspaceCreateOptions::default()
        .max_memtable_size(NEVER_ROTATE_BYTES)
        .filter_block_partitioning_policy(in_blocks())
        .index_block_partitioning_policy(in_blocks())
}
