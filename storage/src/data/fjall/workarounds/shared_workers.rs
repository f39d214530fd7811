//! The workers shared by the databases of a node, which may have thousands that are rarely written to.
//!
//! Cause: each database starts its own threads, and only a hidden call accepts zero (fjall, `builder.rs`).
//! These workers flush and merge instead.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, OnceLock};

use fjall::{Database as Fjall, DatabaseBuilder};

use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// More than the cores of a small machine, because flushing a small memtable mostly waits for syncs.
const THREADS: usize = 4;

/// Gives a database no workers of its own.
pub(crate) fn without_workers(builder: DatabaseBuilder<Fjall>) -> DatabaseBuilder<Fjall> {
    builder.worker_threads_unchecked(0)
}

/// The worker threads. They exit when this and all [`Member`]s are dropped.
#[derive(Debug)]
pub(crate) struct SharedWorkers {
    /// Holds each job at most once.
    queue: Sender<Arc<Job>>,
}

/// A job of one database. Dropping it waits for any work in progress on it.
pub(crate) struct Member {
    job: Arc<Job>,
}

type Work = Box<dyn Fn() -> Result<()> + Send>;

struct Job {
    /// Locked while a worker runs the job; `None` once the database is closed.
    work: Mutex<Option<Work>>,
    /// The requests that no finished run has covered. Only the first one queues the job.
    requests: AtomicUsize,
    queue: Sender<Arc<Job>>,
    failure: OnceLock<Error>,
}

impl SharedWorkers {
    pub(crate) fn start(name: &str) -> Result<Self> {
        let (queue, jobs) = mpsc::channel();
        let jobs = Arc::new(Mutex::new(jobs));
        for _ in 0..THREADS {
            let jobs = jobs.clone();
            let started = std::thread::Builder::new().name(name.to_owned()).spawn(move || work(&jobs));
            started.map_err(|error| Error::io("start", format!("thread {name}"), error))?;
        }
        Ok(SharedWorkers { queue })
    }

    pub(crate) fn add(&self, work: impl Fn() -> Result<()> + Send + 'static) -> Member {
        let job = Job {
            work: Mutex::new(Some(Box::new(work))),
            requests: AtomicUsize::new(0),
            queue: self.queue.clone(),
            failure: OnceLock::new(),
        };
        Member { job: Arc::new(job) }
    }
}

impl Member {
    /// Schedules the job, unless it is already waiting. A running job is queued again when it ends, so that it never
    /// occupies a second worker.
    pub(crate) fn wake(&self) {
        self.job.wake();
    }

    /// Returns a function that calls [`Member::wake`] while this exists.
    pub(crate) fn waker(&self) -> Box<dyn Fn() + Send + Sync> {
        let job = Arc::downgrade(&self.job);
        Box::new(move || job.upgrade().iter().for_each(Job::wake))
    }
}

impl Job {
    fn wake(self: &Arc<Self>) {
        if self.requests.fetch_add(1, Ordering::SeqCst) == 0 && self.queue.send(self.clone()).is_err() {
            tracing::error!("the shared workers have exited");
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.job.work.lock().unpoisoned().take();
    }
}

fn work(jobs: &Mutex<Receiver<Arc<Job>>>) {
    let next = || jobs.lock().unpoisoned().recv().ok();
    while let Some(job) = next() {
        let work = job.work.lock().unpoisoned();
        let covered = job.requests.load(Ordering::SeqCst);
        let Some(work) = work.as_ref().filter(|_| job.failure.get().is_none()) else { continue };
        if let Err(error) = work() {
            tracing::error!(%error, "a flush or merge failed; the shard rejects all further writes");
            let _ = job.failure.set(error);
        } else if job.requests.fetch_sub(covered, Ordering::SeqCst) > covered {
            // This worker holds the receiver.
            let _ = job.queue.send(job.clone());
        }
    }
}
