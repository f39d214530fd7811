//! Replies go through a queue bounded in bytes to threads that send them over zenoh. zenoh blocks such a
//! thread for as long as the caller's link needs, so more threads start when slow callers occupy all of them.
//! When the queue is full, the reply is dropped and the query ends, so the caller notices immediately instead
//! of at its deadline. A server that could send a smaller reply instead first checks for capacity.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use zenoh::Wait;

use super::convert;
use super::error::session_error;
use super::workarounds::turns::{Turn, Turns};
use crate::cores::Cores;
use crate::session::{Query, Reply, Responder};
use crate::timer::Timer;
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result, wire};

/// Minimum number of threads.
const THREADS: usize = 4;
/// Maximum number of threads while slow callers block them.
const MAX_THREADS: usize = 512;
/// Maximum total size of the payloads that are queued or being sent.
const QUEUE_BYTES: usize = 96 << 20;
/// A reply up to this size is accepted even if large ones fill the byte limit.
const SMALL_BYTES: usize = 16 << 10;
const QUEUE_REPLIES: usize = 16_384;
/// End-of-query jobs are small, so more of them may be queued than replies.
const QUEUE_ENDS: usize = 4 * QUEUE_REPLIES;

/// Number of queued jobs per sending thread above which another thread joins.
const BACKLOG: usize = 64;
/// Time that a thread may be blocked before another one joins.
const WATCH: Duration = Duration::from_millis(2);

/// Reply counters of a session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReplyStats {
    /// Handed to zenoh.
    pub sent: u64,
    /// Lost because the queue was full.
    pub lost: u64,
    /// Rejected by zenoh, because the caller has disconnected or the key does not match the query.
    pub failed: u64,
    /// Queries that ended without a reply.
    pub unanswered: u64,
}

/// The reply threads and their queue.
pub(super) struct ReplyPool {
    name: String,
    queue: Mutex<Queue>,
    ready: Condvar,
    turns: Turns,
    sent: AtomicU64,
    lost: AtomicU64,
    failed: AtomicU64,
    unanswered: AtomicU64,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    bytes: usize,
    closed: bool,
    threads: usize,
    /// Number of threads that are sending.
    active: usize,
    /// Whether an idle thread is monitoring the progress of the sending threads.
    watched: bool,
    /// Number of jobs dequeued so far.
    taken: u64,
    /// Whether a call to [`ReplyPool::dispatch`] is scheduled.
    dispatching: bool,
    /// Whether `dispatch` has dequeued a job that is not sent yet.
    sends_lone: bool,
}

impl Queue {
    fn wants_another(&self) -> bool {
        self.jobs.len() > self.active * BACKLOG
    }

    fn has_room(&self, bytes: usize) -> bool {
        let fits = bytes <= SMALL_BYTES || self.bytes == 0 || self.bytes + bytes <= QUEUE_BYTES;
        fits && self.jobs.len() < QUEUE_REPLIES
    }
}

/// The final step of a query: sends the reply, if any, and ends the query.
struct Job {
    query: zenoh::query::Query,
    reply: Option<Reply>,
    bytes: usize,
}

impl ReplyPool {
    /// Creates a pool. Its threads start with the first reply, because clients never send one.
    pub(super) fn new(name: &str) -> Arc<Self> {
        Arc::new(ReplyPool {
            name: name.to_owned(),
            queue: Mutex::default(),
            ready: Condvar::new(),
            turns: Turns::default(),
            sent: AtomicU64::new(0),
            lost: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            unanswered: AtomicU64::new(0),
        })
    }

    fn add_thread(self: &Arc<Self>, queue: &mut Queue) {
        let worker = self.clone();
        let name = format!("{}-reply-{}", self.name, queue.threads);
        match std::thread::Builder::new().name(name).spawn(move || worker.run()) {
            Ok(_) => queue.threads += 1,
            Err(error) => tracing::warn!(%error, threads = queue.threads, "failed to spawn a reply thread"),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unpoisoned()
    }

    /// Runs a reply thread. One thread keeps sending while there is work, because handing replies between
    /// threads costs more than sending them. Another joins when many are queued, or when the first makes no
    /// progress because zenoh blocks it; one idle thread watches for that while jobs are waiting. The last
    /// idle thread spawns another before it sends.
    fn run(self: &Arc<Self>) {
        let mut queue = self.lock();
        loop {
            if let Some(job) = queue.jobs.pop_front() {
                queue.taken += 1;
                queue.active += 1;
                if queue.active == queue.threads && queue.threads < MAX_THREADS {
                    self.add_thread(&mut queue);
                }
                let others_wait = !queue.watched && !queue.jobs.is_empty();
                drop(queue);
                if others_wait {
                    self.ready.notify_one();
                }
                queue = self.finish(job);
                queue.active -= 1;
            } else if queue.closed || queue.threads > queue.active + THREADS {
                queue.threads -= 1;
                return;
            } else if queue.active > 0 && !queue.watched {
                queue = self.watch(queue);
            } else {
                queue = self.ready.wait(queue).unpoisoned();
            }
        }
    }

    /// Sends the reply, and ends the query.
    fn finish(&self, job: Job) -> MutexGuard<'_, Queue> {
        if let Some(reply) = job.reply {
            // A failure is counted; there is no caller to return it to.
            let _ = self.send(&job.query, reply);
        }
        drop(job.query);
        let mut queue = self.lock();
        queue.bytes -= job.bytes;
        queue
    }

    /// Runs on a core thread after the tasks that were ready, so all replies of a batch are already queued. A
    /// single small reply is sent here. Several replies go to a reply thread, which also keeps them from
    /// waiting for one slow caller.
    fn dispatch(self: Arc<Self>, cores: &'static Cores) {
        let mut queue = self.lock();
        queue.dispatching = false;
        let is_lone = queue.jobs.len() == 1 && queue.bytes <= SMALL_BYTES && !queue.sends_lone;
        let lone = if is_lone { queue.jobs.pop_front() } else { None };
        queue.sends_lone |= is_lone;
        drop(queue);
        match lone {
            Some(job) => cores.call(Box::new(move || self.finish(job).sends_lone = false)),
            None => self.ready.notify_one(),
        }
    }

    /// Waits until another sending thread is needed, or no thread is sending.
    fn watch<'a>(&self, mut queue: MutexGuard<'a, Queue>) -> MutexGuard<'a, Queue> {
        queue.watched = true;
        while queue.active > 0 && !queue.closed && !queue.wants_another() {
            let taken = queue.taken;
            queue = self.ready.wait_timeout(queue, WATCH).unpoisoned().0;
            if queue.taken == taken && !queue.jobs.is_empty() {
                break;
            }
        }
        queue.watched = false;
        queue
    }

    fn push(self: &Arc<Self>, query: zenoh::query::Query, mut reply: Option<Reply>) {
        let mut bytes = reply.as_ref().map_or(0, size);
        let mut queue = self.lock();
        if reply.is_some() && !queue.has_room(bytes) {
            self.lost.fetch_add(1, Ordering::Relaxed);
            (reply, bytes) = (None, 0);
        }
        if queue.closed || queue.jobs.len() >= QUEUE_ENDS {
            // Last resort: end the query on this thread, which may block.
            drop(queue);
            return;
        }
        while queue.threads < THREADS {
            let before = queue.threads;
            self.add_thread(&mut queue);
            if queue.threads == before {
                break;
            }
        }
        queue.bytes += bytes;
        queue.jobs.push_back(Job { query, reply, bytes });
        if let Some(cores) = Cores::running().filter(|_| queue.active == 0) {
            if !std::mem::replace(&mut queue.dispatching, true) {
                drop(queue);
                let pool = self.clone();
                cores.spawn(Box::pin(async move { pool.dispatch(cores) }));
            }
            return;
        }
        let wake = queue.active == 0 || !queue.watched || queue.wants_another();
        drop(queue);
        if wake {
            self.ready.notify_one();
        }
    }

    fn send(&self, query: &zenoh::query::Query, reply: Reply) -> Result<()> {
        let sent = send(query, reply);
        match &sent {
            Ok(()) => self.sent.fetch_add(1, Ordering::Relaxed),
            Err(error) => {
                tracing::debug!(key = %query.key_expr(), %error, "failed to send a reply");
                self.failed.fetch_add(1, Ordering::Relaxed)
            }
        };
        sent
    }

    pub(super) fn stats(&self) -> ReplyStats {
        ReplyStats {
            sent: self.sent.load(Ordering::Relaxed),
            lost: self.lost.load(Ordering::Relaxed),
            failed: self.failed.load(Ordering::Relaxed),
            unanswered: self.unanswered.load(Ordering::Relaxed),
        }
    }

    /// Closes the pool. The threads exit after sending the queued replies.
    pub(super) fn close(&self) {
        self.lock().closed = true;
        self.ready.notify_all();
    }
}

fn size(reply: &Reply) -> usize {
    match reply {
        Ok(sample) => sample.size(),
        Err(error) => error.payload.len(),
    }
}

/// Sends a reply. The query determines whether it is batched, because zenoh gives replies the query's quality
/// of service (`route_send_response`).
fn send(query: &zenoh::query::Query, reply: Reply) -> Result<()> {
    match reply {
        Ok(sample) => {
            wire::check_key(&sample.key)?;
            let timestamp = sample.timestamp.map(convert::to_timestamp).transpose()?;
            match sample.payload {
                Some(payload) => query
                    .reply(sample.key, payload)
                    .encoding(wire::sent_encoding(&sample.encoding))
                    .timestamp(timestamp)
                    .attachment(sample.attachment)
                    .wait(),
                None => query.reply_del(sample.key).timestamp(timestamp).attachment(sample.attachment).wait(),
            }
        }
        Err(error) => query.reply_err(error.payload).encoding(wire::sent_encoding(&error.encoding)).wait(),
    }
    .map_err(session_error)
}

/// Converts a zenoh query.
pub(super) fn query(query: zenoh::query::Query, pool: &Arc<ReplyPool>) -> Query {
    Query {
        key: query.key_expr().clone(),
        parameters: query.parameters().as_str().to_owned(),
        payload: query.payload().map(convert::bytes),
        encoding: query.encoding().map(wire::encoding_text).unwrap_or_default(),
        attachment: query.attachment().map(convert::bytes),
        responder: Box::new(ZenohResponder {
            turn: OnceLock::new(),
            query: Some(query),
            streamed: AtomicBool::new(false),
            pool: pool.clone(),
        }),
    }
}

/// Ends its query on the pool when it is dropped.
struct ZenohResponder {
    turn: OnceLock<Arc<Turn>>,
    /// Taken when the responder replies or is dropped.
    query: Option<zenoh::query::Query>,
    streamed: AtomicBool,
    pool: Arc<ReplyPool>,
}

impl Responder for ZenohResponder {
    fn respond(mut self: Box<Self>, reply: Reply) {
        if let Some(query) = self.query.take() {
            self.pool.push(query, Some(reply));
        }
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.pool.lock().has_room(bytes)
    }

    fn send(&self, reply: Reply) -> Result<()> {
        let query = self.query.as_ref().ok_or_else(|| Error::Session("the query has ended".into()))?;
        self.streamed.store(true, Ordering::Relaxed);
        let turn = self.turn.get_or_init(|| self.pool.turns.of(query));
        let _turn = turn.lock().unpoisoned();
        self.pool.send(query, reply)
    }
}

impl Drop for ZenohResponder {
    fn drop(&mut self) {
        if let Some(query) = self.query.take() {
            if !*self.streamed.get_mut() {
                self.pool.unanswered.fetch_add(1, Ordering::Relaxed);
            }
            self.pool.push(query, None);
        }
    }
}

impl fmt::Debug for ZenohResponder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ZenohResponder").finish_non_exhaustive()
    }
}
