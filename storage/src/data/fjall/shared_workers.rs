//! The workers that the small databases of a node share. fjall gives each database threads of its own, and a node may have
//! thousands of databases that are hardly ever written to.
//!
//! They flush and merge. To begin a new journal takes a worker of fjall's, so a database that has grown is opened anew with
//! those (`renew`).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, OnceLock};

use super::trees::Trees;
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// A flush of a small memtable mostly waits for syncs: so more than a small machine has processors.
const THREADS: usize = 4;
/// From so many new tables on, fjall's strategy merges them.
const MERGE_TABLES: usize = 4;

/// The threads. They end when this and all [`Member`]s are dropped.
#[derive(Debug)]
pub(super) struct SharedWorkers {
    /// Holds each database once at most.
    queue: Sender<Arc<Job>>,
}

/// A database that the shared workers look after. Dropping it waits for their work on it.
pub(super) struct Member {
    queue: Sender<Arc<Job>>,
    job: Arc<Job>,
}

struct Job {
    /// Locked while a worker is at it; `None` once the database is closed.
    trees: Mutex<Option<Trees>>,
    queued: AtomicBool,
    failure: OnceLock<Error>,
}

impl SharedWorkers {
    pub(super) fn start() -> Result<Self> {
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

    pub(super) fn add(&self, trees: Trees) -> Member {
        // The last process may have ended before a merge.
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
    /// Has the sealed memtables flushed, and the tables merged.
    pub(super) fn wake(&self) {
        if !self.job.queued.swap(true, Ordering::SeqCst) && self.queue.send(self.job.clone()).is_err() {
            let _ = self.job.failure.set(Error::Engine("the shared workers have ended".to_owned()));
        }
    }

    /// Fails once a flush or a merge has failed: the database takes no more writes then, as with fjall's own workers.
    pub(super) fn check(&self) -> Result<()> {
        self.job.failure.get().map_or(Ok(()), |error| Err(Error::Poisoned { cause: error.to_string() }))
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
            tracing::error!(%error, "a flush or merge failed; the shard takes no more writes");
            let _ = job.failure.set(error);
        }
    }
}

fn flush_and_merge(trees: &Trees) -> Result<()> {
    trees.forget_versions();
    trees.keyspaces.iter().try_for_each(|keyspace| trees.flush_sealed(keyspace))?;
    trees.keyspaces.iter().try_for_each(|keyspace| trees.merge(keyspace))
}
