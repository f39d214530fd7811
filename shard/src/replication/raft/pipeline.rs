//! The appends under way to one follower: sent as they come, answered in order.
//!
//! It changes the appends of openraft in three ways:
//!
//! 1. openraft tells its followers of each commit by an append without entries. Under load that costs as much as one with
//!    entries. So it waits a moment for the next entries, which carry the same commit.
//! 2. No client waits until a follower has applied an entry, and many entries applied at once cost less than one at a time.
//!    So while entries follow each other, only some of them carry a new commit. The last commit comes with an append
//!    without entries, or with a heartbeat.
//! 3. A commit needs only a majority. A follower whose answer comes after the commit gets its next entries after a pause,
//!    many in one append and one sync. As soon as one of its answers is needed, it gets them at once again.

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

/// What nobody waits for is put off by so many round trips. On a busy node they take longer, and more is gathered.
const ROUND_TRIPS: u32 = 8;
/// An append of this size gains nothing from more entries, and its follower may be catching up: no pause follows it.
const LARGE_BYTES: usize = 64 << 10;

/// The index up to which the leader has committed.
pub(crate) type Committed = Arc<dyn Fn() -> Option<u64> + Send + Sync>;

/// The answer to an append, or why there is none.
pub(crate) type Answer<R> = Result<StreamAppendResult<Types<R>>, RPCError<Types<R>>>;

/// An append under way.
pub(crate) struct Sent<R: Runtime> {
    /// What it takes of the window.
    pub(crate) bytes: usize,
    pub(crate) answer: BoxFuture<'static, Answer<R>>,
}

/// How a pipeline behaves.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PipelineOptions {
    /// Bytes that may be under way.
    pub(crate) window_bytes: usize,
    /// How long an append without entries waits for some, at least.
    pub(crate) hold: Duration,
    /// How often appends with entries tell of a commit, at most.
    pub(crate) commit_interval: Duration,
    /// The most that [`ROUND_TRIPS`] count for.
    pub(crate) longest_delay: Duration,
}

/// An append that waits for its answer.
struct Waiting<R: Runtime> {
    sent: Sent<R>,
    at: R::Instant,
    /// It has no entries.
    is_empty: bool,
}

/// An append without entries that waits for some.
struct HeldAppend<R: Runtime> {
    request: AppendEntriesRequest<Types<R>>,
    end: Pin<Box<R::Sleep>>,
}

/// The last commit that a follower was told of.
struct KnownCommit<R: Runtime> {
    commit: Option<LogIdOf<Types<R>>>,
    at: R::Instant,
}

/// The appends of one stream.
pub(crate) struct Pipeline<R: Runtime, S, T> {
    options: PipelineOptions,
    /// `None` once it has ended.
    input: Option<S>,
    transmit: T,
    held: Option<HeldAppend<R>>,
    waiting: VecDeque<Waiting<R>>,
    bytes: usize,
    known: Option<KnownCommit<R>>,
    committed: Committed,
    /// [`ROUND_TRIPS`] times what the last answer took.
    delay: Duration,
    /// Nothing is sent until it ends.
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

    /// The next answer; `None` when all are answered and no append comes any more.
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
                    let done = self.waiting.pop_front().expect("an answer came, so one was waited for");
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

    /// Learns from an append whose entries, up to `matched`, the follower has now.
    fn pace(&mut self, done: &Waiting<R>, matched: u64) {
        self.delay = (done.at.elapsed() * ROUND_TRIPS).min(self.options.longest_delay);
        let was_needed = (self.committed)() < Some(matched);
        if was_needed || done.sent.bytes >= LARGE_BYTES {
            self.pause = None;
        } else if self.pause.is_none() {
            self.pause = Some(Box::pin(R::sleep(self.delay)));
        }
    }

    /// Replaces one that is held already: this one tells of a later commit.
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
