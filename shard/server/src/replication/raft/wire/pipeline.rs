//! The in-flight appends to one follower. Appends are sent as they arrive, and replies are delivered in
//! order.
//!
//! What no client waits for is held until the next [round](crate::replication::raft::heartbeats::rounds), and merged with what follows:
//!
//! - A new commit index. openraft announces each one with an empty append, which costs as much as an append with
//!   entries, and a follower applies entries more cheaply in batches.
//! - The entries for a spare follower, which is one whose last reply arrived after the commit. As soon as one of its
//!   replies is needed for a majority, it is no longer spare. A follower with a slow disk is never spare, because
//!   its sync may be the next to start.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use futures_util::{Stream, StreamExt};
use odgm_shard_protocol::pace::Depth;
use odgm_transport::timer::BoxFuture;
use openraft::alias::LogIdOf;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use openraft_rt::Instant;

use crate::replication::raft::heartbeats::rounds::Rounds;
use crate::replication::raft::types::{EntryPayload, Types};
use crate::runtime::Runtime;

/// Entries of this size are never held: they gain nothing from more batching, and the follower may be catching up.
const LARGE_BYTES: usize = 64 << 10;
/// The size that counts as one request in the load of a follower.
const REQUEST_BYTES: usize = 512;

/// Returns the leader's commit index.
pub(crate) type Committed = Arc<dyn Fn() -> Option<u64> + Send + Sync>;

/// The reply to an append, or the RPC error.
pub(crate) type Answer<R> = Result<AppendResult<Types<R>>, RPCError<Types<R>>>;

type Append<R> = AppendEntriesRequest<Types<R>>;

/// An in-flight append.
pub(crate) struct Sent<R: Runtime> {
    /// Bytes that the append occupies in the window.
    pub(crate) bytes: usize,
    pub(crate) answer: BoxFuture<'static, Answer<R>>,
}

/// Options of a pipeline.
pub(crate) struct PipelineOptions<R: Runtime> {
    /// Maximum bytes in flight.
    pub(crate) window_bytes: usize,
    /// Without rounds, nothing is held.
    pub(crate) rounds: Option<Rounds<R>>,
}

/// An append that is awaiting its reply.
struct Waiting<R: Runtime> {
    sent: Sent<R>,
    since: R::Instant,
    /// Whether the append has no entries.
    is_empty: bool,
}

/// An append that is held until the next round.
struct Held<R: Runtime> {
    request: Append<R>,
    round: Pin<Box<R::Sleep>>,
}

/// The last commit that was sent to the follower.
struct KnownCommit<R: Runtime> {
    commit: Option<LogIdOf<Types<R>>>,
    /// The start of the round in which the follower gets a newer one.
    until: R::Instant,
}

/// The appends of one stream.
pub(crate) struct Pipeline<R: Runtime, S, T> {
    options: PipelineOptions<R>,
    /// `None` once the input stream has ended.
    input: Option<S>,
    /// Whether the input may be reading the log. It is then polled even if the window has filled since, because a
    /// purge, and every command of openraft after it, waits for that read.
    awaits_input: bool,
    transmit: T,
    held: Option<Held<R>>,
    waiting: VecDeque<Waiting<R>>,
    bytes: usize,
    known: Option<KnownCommit<R>>,
    committed: Committed,
    is_spare: bool,
    depth: Depth,
}

enum Event<R: Runtime> {
    Answer(Answer<R>),
    Input(Option<Append<R>>),
    Round,
    End,
}

impl<R, S, T> Pipeline<R, S, T>
where
    R: Runtime,
    S: Stream<Item = Append<R>> + Unpin,
    T: FnMut(Append<R>) -> Sent<R>,
{
    pub(crate) fn new(options: PipelineOptions<R>, committed: Committed, input: S, transmit: T) -> Self {
        Pipeline {
            options,
            input: Some(input),
            awaits_input: false,
            transmit,
            held: None,
            waiting: VecDeque::new(),
            bytes: 0,
            known: None,
            committed,
            is_spare: false,
            depth: Depth::default(),
        }
    }

    /// Returns the next reply, or `None` once the input has ended and all replies have been returned.
    pub(crate) async fn next(&mut self) -> Option<Answer<R>> {
        loop {
            match self.event().await {
                Event::Input(Some(request)) => self.accept(request),
                Event::Input(None) => {
                    self.input = None;
                    self.release();
                }
                Event::Round => self.release(),
                Event::Answer(answer) => {
                    let done = self.waiting.pop_front().expect("a reply implies a waiting append");
                    self.bytes -= done.sent.bytes;
                    if let Ok(Ok(Some(matched))) = &answer
                        && !done.is_empty
                    {
                        self.depth
                            .completed(done.since.elapsed(), (self.bytes + done.sent.bytes) / REQUEST_BYTES);
                        self.is_spare =
                            self.depth.batches() == 1 && (self.committed)() >= Some(matched.index);
                        self.release_if_urgent();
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
            if (self.awaits_input || self.bytes < self.options.window_bytes)
                && let Some(input) = &mut self.input
            {
                let request = input.poll_next_unpin(context);
                self.awaits_input = request.is_pending();
                if request.is_ready() {
                    return request.map(Event::Input);
                }
            }
            match &mut self.held {
                Some(held) => held.round.as_mut().poll(context).map(|()| Event::Round),
                None if self.waiting.is_empty() && self.input.is_none() => Poll::Ready(Event::End),
                None => Poll::Pending,
            }
        })
        .await
    }

    fn accept(&mut self, mut request: Append<R>) {
        let Some(next_round) = self.options.rounds.as_ref().map(Rounds::next) else {
            return self.send(request);
        };
        match &mut self.held {
            Some(Held { request: held, .. }) if continues::<R>(held, &request) => {
                held.entries.append(&mut request.entries);
                held.leader_commit = request.leader_commit;
            }
            _ => {
                self.release();
                self.held = Some(Held { request, round: Box::pin(R::sleep_until(next_round)) });
            }
        }
        self.release_if_urgent();
    }

    fn release_if_urgent(&mut self) {
        let entries = self.held.as_ref().map_or(&[][..], |held| &held.request.entries);
        let bytes = entries.iter().map(|entry| match &entry.payload {
            EntryPayload::Normal(payload) => payload.0.len(),
            // Followers learn of a new leader and of new members without delay.
            EntryPayload::Blank | EntryPayload::Membership(_) => LARGE_BYTES,
        });
        if !entries.is_empty() && (!self.is_spare || bytes.sum::<usize>() >= LARGE_BYTES) {
            self.release();
        }
    }

    fn release(&mut self) {
        if let Some(held) = self.held.take() {
            self.send(held.request);
        }
    }

    fn send(&mut self, mut request: Append<R>) {
        // The commit of these entries will be announced, which includes the earlier ones.
        let commit_follows =
            request.entries.last().is_some_and(|last| Some(last.log_id) > request.leader_commit);
        match &self.known {
            Some(known) if commit_follows && R::Instant::now() < known.until => {
                request.leader_commit = known.commit
            }
            _ => {
                let until = self.options.rounds.as_ref().map(Rounds::next);
                self.known = until.map(|until| KnownCommit { commit: request.leader_commit, until });
            }
        }
        let is_empty = request.entries.is_empty();
        let sent = (self.transmit)(request);
        self.bytes += sent.bytes;
        self.waiting.push_back(Waiting { sent, since: R::Instant::now(), is_empty });
    }
}

/// Returns whether `next` starts where `first` ends.
fn continues<R: Runtime>(first: &Append<R>, next: &Append<R>) -> bool {
    let end = first.entries.last().map(|entry| entry.log_id).or(first.prev_log_id);
    first.vote == next.vote && end == next.prev_log_id
}

#[cfg(test)]
mod tests;
