//! The in-flight appends to one follower. Appends are sent as they arrive, and replies are delivered in
//! order.
//!
//! The pipeline alters openraft's appends in three ways:
//!
//! 1. openraft announces each commit to its followers with an empty append. Under load that costs as much as
//!    an append with entries, so the empty append is held briefly for the next entries, which carry the same
//!    commit.
//! 2. No client waits for a follower to apply an entry, and applying entries in batches is cheaper. So during
//!    a run of entries, only some appends carry a new commit. The last commit is sent with an empty append or
//!    a heartbeat.
//! 3. A commit needs only a majority. A follower that replies after the commit receives its next entries
//!    after a pause, batched into one append and one sync. As soon as one of its replies is needed, the
//!    pauses stop.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use odgm_transport::timer::BoxFuture;
use openraft::alias::LogIdOf;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use openraft_rt::Instant;

use super::types::Types;
use crate::runtime::Runtime;

/// Delay of non-urgent appends, in round trips. On a busy node round trips take longer, so batches grow.
const ROUND_TRIPS: u32 = 8;
/// No pause follows an append of this size: it gains nothing from more batching, and the follower may be
/// catching up.
const LARGE_BYTES: usize = 64 << 10;

/// Returns the leader's commit index.
pub(crate) type Committed = Arc<dyn Fn() -> Option<u64> + Send + Sync>;

/// The reply to an append, or the RPC error.
pub(crate) type Answer<R> = Result<StreamAppendResult<Types<R>>, RPCError<Types<R>>>;

/// An in-flight append.
pub(crate) struct Sent<R: Runtime> {
    /// Bytes that the append occupies in the window.
    pub(crate) bytes: usize,
    pub(crate) answer: BoxFuture<'static, Answer<R>>,
}

/// Options of a pipeline.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PipelineOptions {
    /// Maximum bytes in flight.
    pub(crate) window_bytes: usize,
    /// Minimum time for which an empty append is held to wait for entries.
    pub(crate) hold: Duration,
    /// Minimum interval at which non-empty appends carry a new commit.
    pub(crate) commit_interval: Duration,
    /// Upper bound on the delay derived from [`ROUND_TRIPS`].
    pub(crate) longest_delay: Duration,
}

/// An append that is awaiting its reply.
struct Waiting<R: Runtime> {
    sent: Sent<R>,
    at: R::Instant,
    /// Whether the append has no entries.
    is_empty: bool,
}

/// An empty append that is held to wait for entries.
struct HeldAppend<R: Runtime> {
    request: AppendEntriesRequest<Types<R>>,
    end: Pin<Box<R::Sleep>>,
}

/// The last commit that was sent to the follower.
struct KnownCommit<R: Runtime> {
    commit: Option<LogIdOf<Types<R>>>,
    at: R::Instant,
}

/// The appends of one stream.
pub(crate) struct Pipeline<R: Runtime, S, T> {
    options: PipelineOptions,
    /// `None` once the input stream has ended.
    input: Option<S>,
    transmit: T,
    held: Option<HeldAppend<R>>,
    waiting: VecDeque<Waiting<R>>,
    bytes: usize,
    known: Option<KnownCommit<R>>,
    committed: Committed,
    /// [`ROUND_TRIPS`] times the last round-trip time.
    delay: Duration,
    /// Nothing is sent until this timer fires.
    pause: Option<Pin<Box<R::Sleep>>>,
}

enum Event<R: Runtime> {
    Answer(Answer<R>),
    Input(Option<AppendEntriesRequest<Types<R>>>),
    HeldLongEnough,
    End,
}

impl<R, S, T> Pipeline<R, S, T>
where
    R: Runtime,
    S: Stream<Item = AppendEntriesRequest<Types<R>>> + Unpin,
    T: FnMut(AppendEntriesRequest<Types<R>>) -> Sent<R>,
{
    pub(crate) fn new(options: PipelineOptions, committed: Committed, input: S, transmit: T) -> Self {
        Pipeline {
            options,
            input: Some(input),
            transmit,
            held: None,
            waiting: VecDeque::new(),
            bytes: 0,
            known: None,
            committed,
            delay: Duration::ZERO,
            pause: None,
        }
    }

    /// Returns the next reply, or `None` once the input has ended and all replies have been returned.
    pub(crate) async fn next(&mut self) -> Option<Answer<R>> {
        loop {
            match self.event().await {
                Event::Input(Some(request)) if request.entries.is_empty() => self.hold(request),
                Event::Input(Some(request)) => {
                    self.held = None;
                    self.send(request);
                }
                Event::Input(None) => {
                    self.input = None;
                    self.release();
                }
                Event::HeldLongEnough => self.release(),
                Event::Answer(answer) => {
                    let done = self.waiting.pop_front().expect("a reply implies a waiting append");
                    self.bytes -= done.sent.bytes;
                    if let Ok(Ok(Some(matched))) = &answer
                        && !done.is_empty
                    {
                        self.pace(&done, matched.index);
                    }
                    return Some(answer);
                }
                Event::End => return None,
            }
        }
    }

    async fn event(&mut self) -> Event<R> {
        poll_fn(|context| {
            if let Some(front) = self.waiting.front_mut()
                && let Poll::Ready(answer) = front.sent.answer.as_mut().poll(context)
            {
                return Poll::Ready(Event::Answer(answer));
            }
            if let Some(pause) = &mut self.pause {
                std::task::ready!(pause.as_mut().poll(context));
                self.pause = None;
            }
            if self.bytes < self.options.window_bytes
                && let Some(input) = &mut self.input
                && let Poll::Ready(request) = input.poll_next_unpin(context)
            {
                return Poll::Ready(Event::Input(request));
            }
            match &mut self.held {
                Some(held) => held.end.as_mut().poll(context).map(|()| Event::HeldLongEnough),
                None if self.waiting.is_empty() && self.input.is_none() => Poll::Ready(Event::End),
                None => Poll::Pending,
            }
        })
        .await
    }

    /// Adjusts the pacing after the follower has acknowledged entries up to `matched`.
    fn pace(&mut self, done: &Waiting<R>, matched: u64) {
        self.delay = (done.at.elapsed() * ROUND_TRIPS).min(self.options.longest_delay);
        let was_needed = (self.committed)() < Some(matched);
        if was_needed || done.sent.bytes >= LARGE_BYTES {
            self.pause = None;
        } else if self.pause.is_none() {
            self.pause = Some(Box::pin(R::sleep(self.delay)));
        }
    }

    /// Holds an empty append. It replaces any append already held, because it carries a later commit.
    fn hold(&mut self, request: AppendEntriesRequest<Types<R>>) {
        if self.options.hold.is_zero() {
            return self.send(request);
        }
        let end = match self.held.take() {
            Some(held) => held.end,
            None => Box::pin(R::sleep(self.options.hold.max(self.delay))),
        };
        self.held = Some(HeldAppend { request, end });
    }

    fn release(&mut self) {
        if let Some(held) = self.held.take() {
            self.send(held.request);
        }
    }

    fn send(&mut self, mut request: AppendEntriesRequest<Types<R>>) {
        let is_empty = request.entries.is_empty();
        match &self.known {
            Some(known) if !is_empty && known.at.elapsed() < self.options.commit_interval.max(self.delay) => {
                request.leader_commit = known.commit
            }
            _ => self.known = Some(KnownCommit { commit: request.leader_commit, at: R::Instant::now() }),
        }
        let sent = (self.transmit)(request);
        self.bytes += sent.bytes;
        self.waiting.push_back(Waiting { sent, at: R::Instant::now(), is_empty });
    }
}

#[cfg(test)]
mod tests;
