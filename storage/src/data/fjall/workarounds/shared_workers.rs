//! The workers shared by the small databases of a node, which may have thousands that are rarely written to.
//!
//! Cause: each database starts its own threads, and only a hidden call accepts zero (fjall, `builder.rs`).
//! These workers flush and merge instead. Only a fjall worker can start a new journal (`worker_tick` in
//! `worker_pool.rs`), so a database that has grown is reopened with fjall workers (`renew`).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, OnceLock};

use fjall::{Database as Fjall, DatabaseBuilder};

use super::trees::Trees;
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// More than the cores of a small machine, because flushing a small memtable mostly waits for syncs.
const THREADS: usize = 4;
/// Number of new tables at which fjall's strategy merges them (lsm-tree, `compaction/leveled/mod.rs`).
const MERGE_TABLES: usize = 4;

/// Sets the number of a database's own workers, which may be zero.
pub(crate) fn with_workers(builder: DatabaseBuilder<Fjall>, workers: usize) -> DatabaseBuilder<Fjall> {
    builder.worker_threads_unchecked(workers)
}

/// The worker threads. They exit when this and all [`Member`]s are dropped.
#[derive(Debug)]
pub(crate) struct SharedWorkers {
    /// Holds each database at most once.
    queue: Sender<Arc<Job>>,
}

/// A database served by the shared workers. Dropping it waits for any work in progress on it.
pub(crate) struct Member {
    queue: Sender<Arc<Job>>,
    job: Arc<Job>,
}

struct Job {
    /// Locked while a worker runs the job; `None` once the database is closed.
    trees: Mutex<Option<Trees>>,
    queued: AtomicBool,
    failure: OnceLock<Error>,
}

impl SharedWorkers {
    pub(crate) fn start() -> Result<Self> {
        let (queue, jobs) = mpsc::channel();
        let jobs = Arc::new(Mutex::new(jobs));
        for _ in 0..THREADS {
            let jobs = jobs.clone();
            let started =
                std::thread::Builder::new().name("data-worker".to_owned()).spawn(move || work(&jobs));
            started.map_err(|error| Error::io("start", "thread data-worker", error))?;
        }
        Ok(SharedWorkers { queue })
    }

    pub(crate) fn add(&self, trees: Trees) -> Member {
        // The previous process may have exited before a merge.
        let is_behind = trees.keyspaces.iter().any(|keyspace| keyspace.l0_table_count() >= MERGE_TABLES);
        let job =
            Job { trees: Mutex::new(Some(trees)), queued: AtomicBool::new(false), failure: OnceLock::new() };
        let member = Member { queue: self.queue.clone(), job: Arc::new(job) };
        if is_behind {
            member.wake();
        }
        member
    }
}

impl Member {
    /// Schedules a flush of the sealed memtables and a merge of the tables.
    pub(crate) fn wake(&self) {
        if !self.job.queued.swap(true, Ordering::SeqCst) && self.queue.send(self.job.clone()).is_err() {
            let _ = self.job.failure.set(Error::Engine("the shared workers have exited".to_owned()));
        }
    }

    /// Fails once a flush or merge has failed. The database then rejects writes, as it would with fjall's own
    /// workers.
    pub(crate) fn check(&self) -> Result<()> {
        match self.job.failure.get() {
            None => Ok(()),
            Some(damage @ Error::Corrupt { .. }) => Err(damage.clone()),
            Some(error) => Err(Error::Poisoned { cause: error.to_string() }),
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.job.trees.lock().unpoisoned().take();
    }
}

fn work(jobs: &Mutex<Receiver<Arc<Job>>>) {
    let next = || jobs.lock().unpoisoned().recv().ok();
    while let Some(job) = next() {
        let trees = job.trees.lock().unpoisoned();
        job.queued.store(false, Ordering::SeqCst);
        let Some(trees) = trees.as_ref().filter(|_| job.failure.get().is_none()) else { continue };
        if let Err(error) = flush_and_merge(trees) {
            tracing::error!(%error, "a flush or merge failed; the shard rejects all further writes");
            let _ = job.failure.set(error);
        }
    }
}

fn flush_and_merge(trees: &Trees) -> Result<()> {
    trees.forget_versions();
    trees.keyspaces.iter().try_for_each(|keyspace| trees.flush_sealed(keyspace))?;
    match trees.keyspaces.iter().try_for_each(|keyspace| trees.merge(keyspace)) {
        // The tree keeps its version and its tables (lsm-tree, `compaction/worker.rs`), so the merge is repeated
        // after the next flush.
        Err(error @ Error::Full { .. }) => {
            tracing::warn!(%error, "postponing a merge of tables until the disk has free space");
            Ok(())
        }
        merged => merged,
    }
}

#[cfg(test)]
mod tests {
    use fjall::AbstractTree;

    use super::super::fixture;
    use super::*;

    #[test]
    fn a_merge_that_meets_a_full_disk_is_repeated_later() {
        let dir = tempfile::tempdir().unwrap();
        let trees = fixture::open(dir.path());
        let keyspace = &trees.keyspaces[0];
        // The first table is moved, and the later ones are rewritten.
        for tables in [1, MERGE_TABLES] {
            (0..tables).for_each(|_| fixture::put_table(&trees, "key"));
            let next_version = keyspace.path().join(format!("v{}", keyspace.tree.current_version().id() + 1));
            std::os::unix::fs::symlink("/dev/full", &next_version).unwrap();
            flush_and_merge(&trees).unwrap();
            assert_eq!((keyspace.l0_table_count(), fixture::has(&trees, "key")), (tables, true));
            std::fs::remove_file(next_version).unwrap();
            flush_and_merge(&trees).unwrap();
            assert_eq!((keyspace.l0_table_count(), fixture::has(&trees, "key")), (0, true));
        }
        drop(trees);
        assert!(fixture::has(&fixture::open(dir.path()), "key"));
    }

    #[test]
    fn fjall_merges_overlapping_tables_at_the_expected_count() {
        let dir = tempfile::tempdir().unwrap();
        let trees = fixture::open(dir.path());
        let add_table = || {
            fixture::put_table(&trees, "key");
            flush_and_merge(&trees).unwrap();
            trees.keyspaces[0].l0_table_count()
        };
        assert_eq!(add_table(), 0, "the first table moves to the last level");
        for count in 1..MERGE_TABLES {
            assert_eq!(add_table(), count);
        }
        assert_eq!(add_table(), 0);
    }
}
