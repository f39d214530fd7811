//! Replies: a queue bounded in bytes, and threads that send them over zenoh. zenoh blocks such a thread for as long as the
//! caller's link needs, so more threads start when slow callers occupy all of them. When the queue is full the reply is
//! dropped and the query ends, so that the caller notices at once and not at its deadline. A caller that could send a
//! smaller reply instead asks first whether there is room.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use zenoh::Wait;

use super::{convert, session_error};
use crate::cores::Cores;
use crate::session::{Query, Reply, Responder};
use crate::timer::Timer;
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result, wire};

/// How many threads there always are.
const THREADS: usize = 4;
/// How many there are at most, while callers hold them up.
const MOST_THREADS: usize = 512;
/// Of payloads that wait or are being sent.
const QUEUE_BYTES: usize = 96 << 20;
/// A reply of this size finds room beside large ones.
const SMALL_BYTES: usize = 16 << 10;
const QUEUE_REPLIES: usize = 16_384;
/// Ends of queries are small, so more of them may wait than replies.
const QUEUE_ENDS: usize = 4 * QUEUE_REPLIES;

/// How many may wait for each thread that sends, before another one helps.
const BACKLOG: usize = 64;
/// How long a thread may be held up before another one helps.
const WATCH: Duration = Duration::from_millis(2);

/// What became of the replies of a session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReplyStats {
    /// Handed to zenoh.
    pub sent: u64,
    /// Lost because the queue was full.
    pub lost: u64,
    /// Refused by zenoh: the caller has gone, or the key does not match the query's.
    pub failed: u64,
    /// Queries that ended without an answer.
    pub unanswered: u64,
}

/// The threads and their queue.
pub(super) struct ReplyPool {
    name: String,
    queue: Mutex<Queue>,
    ready: Condvar,
    turns: Mutex<HashMap<usize, Weak<Turn>>>,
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
    /// Threads that are sending.
    active: usize,
    /// An idle thread looks whether they make progress.
    watched: bool,
    /// Jobs taken so far.
    taken: u64,
    /// [`ReplyPool::dispatch`] will look at the jobs.
    dispatching: bool,
    /// It has taken one, which is not sent yet.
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

/// The last thing that happens to a query: with or without an answer, its end.
struct Job {
    query: zenoh::query::Query,
    reply: Option<Reply>,
    bytes: usize,
}

impl ReplyPool {
    /// A pool whose threads begin with the first reply: clients send none.
    pub(super) fn new(name: &str) -> Arc<Self> {
        Arc::new(ReplyPool {
            name: name.to_owned(),
            queue: Mutex::default(),
            ready: Condvar::new(),
            turns: Mutex::default(),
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
            Err(error) => tracing::warn!(%error, threads = queue.threads, "no further thread for replies"),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unpoisoned()
    }

    /// One thread sends as long as there is something: handing replies around costs more than
    /// sending them. Another joins when many wait, or when the first makes no progress, because zenoh
    /// holds it up: that is what the watch is for, which one idle thread keeps while others wait behind a reply. The last idle
    /// one starts another before it sends.
    fn run(self: &Arc<Self>) {
        let mut queue = self.lock();
        loop {
            if let Some(job) = queue.jobs.pop_front() {
                queue.taken += 1;
                queue.active += 1;
                if queue.active == queue.threads && queue.threads < MOST_THREADS {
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
            // Counted; there is nobody left to tell.
            let _ = self.send(&job.query, reply);
        }
        drop(job.query);
        let mut queue = self.lock();
        queue.bytes -= job.bytes;
        queue
    }

    /// Runs on a core thread, after the tasks that were ready: so all replies of a batch are queued by now. A lone small
    /// one is sent here. More of them are worth a thread, which also keeps them from waiting for one slow caller.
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

    /// Returns when there is something to do for one more thread, or nothing for any.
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
            // Ends it here: the last resort, it may block.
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
                tracing::debug!(key = %query.key_expr(), %error, "a reply was not sent");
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

    /// The threads end once they have sent what waits.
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

/// Whether it is batched is the query's to say: zenoh gives replies its quality of service (`route_send_response`).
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

/// One query reaches several queryables, and their streams send in turn. zenoh would let each of them wait for its whole
/// time, one after the other, when the caller takes nothing; so the first waits, and the others learn that it is gone.
type Turn = Mutex<()>;

impl ReplyPool {
    fn turn(&self, query: &zenoh::query::Query) -> Arc<Turn> {
        // The clones of a query share its key expression, and each holds it for as long as it has the turn.
        let shared = std::ptr::from_ref(query.key_expr()).addr();
        let mut turns = self.turns.lock().unpoisoned();
        if let Some(turn) = turns.get(&shared).and_then(Weak::upgrade) {
            return turn;
        }
        if turns.len() == turns.capacity() {
            turns.retain(|_, turn| turn.strong_count() > 0);
        }
        let turn = Arc::default();
        turns.insert(shared, Arc::downgrade(&turn));
        turn
    }
}

/// Our view of zenoh's query.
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
    /// Taken by the answer or by the drop.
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
        let turn = self.turn.get_or_init(|| self.pool.turn(query));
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
