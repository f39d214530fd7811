//! Replies go through a queue bounded in bytes to the reply threads of the [`Cores`]. zenoh blocks such a thread
//! for as long as the caller's link needs, and another thread then takes over.
//!
//! When the queue is full, the reply is dropped and the query ends, so the caller notices immediately instead
//! of at its deadline. A server that could send a smaller reply instead first checks for capacity.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use zenoh::Wait;

use super::convert;
use super::error::session_error;
use super::workarounds::turns::{Turn, Turns};
use crate::cores::Cores;
use crate::session::{Query, Reply, Responder};
use crate::timer::{BoxFuture, Timer};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result, wire};

/// Maximum total size of the payloads that are queued or being sent.
const QUEUE_BYTES: usize = 96 << 20;
/// A reply up to this size is accepted even if large ones fill the byte limit.
const SMALL_BYTES: usize = 16 << 10;
const QUEUE_REPLIES: usize = 16_384;
/// End-of-query jobs are small, so more of them may be queued than replies.
const QUEUE_ENDS: usize = 4 * QUEUE_REPLIES;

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

/// The replies of a session that are not sent yet.
#[derive(Default)]
pub(super) struct ReplyQueue {
    queue: Mutex<Queue>,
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
    /// Number of unfinished tasks on the reply threads, each of which takes one job. While there are none, the
    /// jobs wait for a call to [`ReplyQueue::dispatch`].
    tasks: usize,
    /// Whether `dispatch` has dequeued a job that is not sent yet.
    sends_lone: bool,
}

impl Queue {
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

impl ReplyQueue {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unpoisoned()
    }

    /// Sends the next `count` jobs from the reply threads, in order.
    fn hand_over(self: &Arc<Self>, mut queue: MutexGuard<'_, Queue>, count: usize) {
        queue.tasks += count;
        drop(queue);
        Cores::global().spawn_replies((0..count).map(|_| -> BoxFuture<'static, ()> {
            let replies = self.clone();
            Box::pin(async move {
                let job = replies.lock().jobs.pop_front().expect("each task has a job");
                replies.finish(job).tasks -= 1;
            })
        }));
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
    fn dispatch(self: Arc<Self>) {
        let mut queue = self.lock();
        let count = queue.jobs.len();
        let is_lone = count == 1 && queue.bytes <= SMALL_BYTES && !queue.sends_lone;
        let Some(job) = is_lone.then(|| queue.jobs.pop_front()).flatten() else {
            return self.hand_over(queue, count);
        };
        queue.sends_lone = true;
        drop(queue);
        Cores::global().call(Box::new(move || self.finish(job).sends_lone = false));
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
        queue.bytes += bytes;
        queue.jobs.push_back(Job { query, reply, bytes });
        if queue.tasks > 0 {
            self.hand_over(queue, 1);
        } else if queue.jobs.len() == 1 {
            drop(queue);
            let replies = self.clone();
            Cores::global().spawn(Box::pin(async move { replies.dispatch() }));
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

    /// Rejects further replies. Those that are queued are still sent.
    pub(super) fn close(&self) {
        self.lock().closed = true;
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
pub(super) fn query(mut query: zenoh::query::Query, replies: &Arc<ReplyQueue>) -> Query {
    // Left in the query, they would hold a receive buffer of 64 KiB until the reply, and zenoh would allocate another.
    let take = |bytes: &mut zenoh::bytes::ZBytes| convert::bytes(&std::mem::take(bytes));
    Query {
        key: query.key_expr().clone(),
        parameters: query.parameters().as_str().to_owned(),
        payload: query.payload_mut().map(take),
        encoding: query.encoding().map(wire::encoding_text).unwrap_or_default(),
        attachment: query.attachment_mut().map(take),
        responder: Box::new(ZenohResponder {
            turn: OnceLock::new(),
            query: Some(query),
            streamed: AtomicBool::new(false),
            replies: replies.clone(),
        }),
    }
}

/// Ends its query through the queue when it is dropped.
struct ZenohResponder {
    turn: OnceLock<Arc<Turn>>,
    /// Taken when the responder replies or is dropped.
    query: Option<zenoh::query::Query>,
    streamed: AtomicBool,
    replies: Arc<ReplyQueue>,
}

impl Responder for ZenohResponder {
    fn respond(mut self: Box<Self>, reply: Reply) {
        if let Some(query) = self.query.take() {
            self.replies.push(query, Some(reply));
        }
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.replies.lock().has_room(bytes)
    }

    fn send(&self, reply: Reply) -> Result<()> {
        let query = self.query.as_ref().ok_or_else(|| Error::Session("the query has ended".into()))?;
        self.streamed.store(true, Ordering::Relaxed);
        let turn = self.turn.get_or_init(|| self.replies.turns.of(query));
        let _turn = turn.lock().unpoisoned();
        self.replies.send(query, reply)
    }
}

impl Drop for ZenohResponder {
    fn drop(&mut self) {
        if let Some(query) = self.query.take() {
            if !*self.streamed.get_mut() {
                self.replies.unanswered.fetch_add(1, Ordering::Relaxed);
            }
            self.replies.push(query, None);
        }
    }
}

impl fmt::Debug for ZenohResponder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ZenohResponder").finish_non_exhaustive()
    }
}
