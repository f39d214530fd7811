//! The messages that a replica receives from the others: appends one after the other, all other requests side by side.
//!
//! Appends of one stream reach openraft in order and many at a time, so that one fsync serves them all; the
//! answers go back as they become durable.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use odgm_transport::link::ReplyToken;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use openraft_rt::{Instant, WatchReceiver};
use tokio::sync::mpsc;

use super::admission::Admission;
use super::fork::ForkCheck;
use super::heartbeat::Heartbeats;
use super::hibernation::Hibernation;
use super::message::{self, Kind};
use super::pull::Puller;
use super::quarantine::Quarantine;
use super::recovery::{Part, Recovery};
use super::router::Request;
use super::snapshot::SnapshotSet;
use super::state_machine::Raft;
use super::status::LeaderContact;
use super::types::Types;
use crate::runtime::Runtime;

/// Appends that may wait inside one stream.
const STREAM_QUEUE: usize = 64;
/// Requests other than appends that are handled at once.
const AT_ONCE: usize = 64;
/// The largest range of a snapshot that is answered.
const MAX_PULL: u32 = 4 << 20;

/// One stream of appends from one leader.
struct AppendStream<R: Runtime> {
    sender: u64,
    stream: u64,
    requests: mpsc::Sender<Box<AppendEntriesRequest<Types<R>>>>,
    /// In the order of the requests.
    replies: mpsc::Sender<ReplyToken>,
    answering: R::JoinHandle<()>,
}

impl<R: Runtime> AppendStream<R> {
    fn open(raft: &Raft<R>, sender: u64, stream: u64) -> Self {
        let (requests, receiver) = mpsc::channel(STREAM_QUEUE);
        // More than the requests that openraft has taken and not answered, so that it never waits for this.
        let (replies, mut tokens) = mpsc::channel::<ReplyToken>(4 * STREAM_QUEUE);
        let input =
            futures_util::stream::unfold(receiver, |mut receiver: mpsc::Receiver<Box<_>>| async move {
                receiver.recv().await.map(|request| (*request, receiver))
            });
        let results = raft.stream_append(input);
        let answering = R::spawn(async move {
            let mut results = std::pin::pin!(results);
            while let Some(result) = results.next().await {
                let Some(token) = tokens.recv().await else { return };
                match result {
                    Ok(result) => token.send(message::encode_append_result(&result)),
                    Err(fatal) => token.refuse(fatal.to_string()),
                }
            }
        });
        AppendStream { sender, stream, requests, replies, answering }
    }

    /// Answers what openraft has taken, then ends.
    async fn close(self) {
        let AppendStream { requests, replies, answering, .. } = self;
        drop((requests, replies));
        if let Err(error) = answering.await {
            tracing::error!(%error, "a stream of appends failed");
        }
    }

    async fn push(&mut self, request: AppendEntriesRequest<Types<R>>, reply: ReplyToken) -> bool {
        // The token first: its answer may come as soon as the request is in.
        self.replies.send(reply).await.is_ok() && self.requests.send(Box::new(request)).await.is_ok()
    }
}

/// Takes appends until the mailbox is closed.
pub(crate) async fn serve_appends<R: Runtime>(
    raft: Raft<R>,
    contact: Arc<LeaderContact<R>>,
    hibernation: Arc<Hibernation<R>>,
    mut admission: Admission<R>,
    quarantine: Arc<Quarantine>,
    forks: Arc<ForkCheck<R>>,
    mut mailbox: mpsc::Receiver<Box<Request>>,
) {
    let mut current: Option<AppendStream<R>> = None;
    let mut paused = None;
    while let Some(request) = mailbox.recv().await {
        let sender = request.header.sender;
        let (stream, append) = match message::decode_append(request.body) {
            Ok(decoded) => decoded,
            Err(malformed) => {
                request.reply.refuse(malformed.to_string());
                continue;
            }
        };
        // Later appends of a stream that was refused once would leave a gap.
        if quarantine.refuses_appends() || paused == Some((sender, stream)) {
            paused = Some((sender, stream));
            request.reply.refuse("the replica is quarantined and waits for a snapshot".to_owned());
            continue;
        }
        if let Err(reason) = forks.admit_append(&append).await {
            request.reply.refuse(reason);
            continue;
        }
        if !admission.admits((sender, stream), &append) {
            request.reply.refuse("the disk of this node has no room".to_owned());
            continue;
        }
        contact.note();
        let mut open = match current.take() {
            Some(open) if open.sender == sender && open.stream == stream => open,
            ended => {
                if let Some(ended) = ended {
                    ended.close().await;
                }
                AppendStream::open(&raft, sender, stream)
            }
        };
        // A stream that ended at a conflict refuses later appends: the leader begins another one.
        open.push(append, request.reply).await;
        hibernation.wake();
        current = Some(open);
    }
    if let Some(ended) = current {
        ended.close().await;
    }
}

fn with_own_clock<R: Runtime>(answer: &Bytes) -> Bytes {
    message::with_clock(R::wall_clock(), answer)
}

/// Answers all requests but appends.
pub(crate) struct RpcHandler<R: Runtime> {
    pub(crate) raft: Raft<R>,
    pub(crate) heartbeats: Heartbeats<R>,
    pub(crate) hibernation: Arc<Hibernation<R>>,
    pub(crate) snapshots: Arc<SnapshotSet>,
    pub(crate) puller: Puller<R>,
    pub(crate) started: R::Instant,
    /// When this replica begins to vote; a transfer of leadership needs no delay.
    pub(crate) votes_from: Option<R::Instant>,
    pub(crate) recovery: Arc<Recovery>,
    pub(crate) forks: Arc<ForkCheck<R>>,
}

/// Handles everything but appends until the mailbox is closed.
pub(crate) async fn serve_requests<R: Runtime>(
    handler: RpcHandler<R>,
    mut mailbox: mpsc::Receiver<Box<Request>>,
) {
    let handler = &handler;
    let mut answering_requests = FuturesUnordered::new();
    loop {
        if answering_requests.len() >= AT_ONCE {
            answering_requests.next().await;
            continue;
        }
        let request = if answering_requests.is_empty() {
            mailbox.recv().await
        } else {
            match select(std::pin::pin!(mailbox.recv()), answering_requests.next()).await {
                Either::Left((request, _)) => request,
                Either::Right(_) => continue,
            }
        };
        let Some(request) = request else { break };
        answering_requests.push(handler.handle(*request));
    }
    while answering_requests.next().await.is_some() {}
    handler.puller.stop().await;
}

impl<R: Runtime> RpcHandler<R> {
    async fn handle(&self, request: Request) {
        let Request { header, body, from, reply } = request;
        let answer = match header.kind {
            Kind::Append => Err("an append beside its stream".to_owned()),
            Kind::Heartbeat => match message::decode_append(body) {
                Ok((stream, request)) => {
                    if let Err(reason) = self.forks.admit_append(&request).await {
                        return reply.refuse(reason);
                    }
                    self.heartbeats.answer(stream, request).await.map(|answer| with_own_clock::<R>(&answer))
                }
                Err(malformed) => Err(malformed.to_string()),
            },
            Kind::Vote => match message::decode_vote_request(body) {
                Ok(request) if self.withholds_vote(&request) => Err("no vote now".to_owned()),
                Ok(request) => {
                    // An election needs a replica that is awake.
                    self.hibernation.wake();
                    match self.raft.vote(request).await {
                        Ok(response) => Ok(with_own_clock::<R>(&message::encode_vote_response(&response))),
                        Err(error) => Err(error.to_string()),
                    }
                }
                Err(malformed) => Err(malformed.to_string()),
            },
            Kind::PreVote => match message::decode_vote_request(body) {
                Ok(request) if self.withholds_vote(&request) => Err("no vote now".to_owned()),
                Ok(request) => match self.raft.pre_vote(request).await {
                    Ok(response) => Ok(with_own_clock::<R>(&message::encode_vote_response(&response))),
                    Err(error) => Err(error.to_string()),
                },
                Err(malformed) => Err(malformed.to_string()),
            },
            Kind::Transfer => match message::decode_transfer(body) {
                Ok(request) => {
                    self.hibernation.wake();
                    match self.raft.handle_transfer_leader(request).await {
                        Ok(response) => Ok(message::encode_transfer_result(&response)),
                        Err(error) => Err(error.to_string()),
                    }
                }
                Err(malformed) => Err(malformed.to_string()),
            },
            Kind::Install => match message::decode_install(body) {
                Ok(install) => {
                    let last = install.meta.last_log_id.as_ref();
                    if let Err(reason) = self.forks.admit_snapshot(&install.vote, last).await {
                        return reply.refuse(reason);
                    }
                    let state = self.puller.offer(&self.raft, install, from, header.sender);
                    Ok(message::encode_install_state(&state))
                }
                Err(malformed) => Err(malformed.to_string()),
            },
            Kind::Hibernate => match message::decode_hibernate(body) {
                // One that has heard of no leader since its start would sleep on without ever hearing of one.
                Ok(_) if !self.recovery.check(&*self.raft.metrics().borrow_watched()) => {
                    Err("this replica has not caught up".to_owned())
                }
                Ok((vote, last)) => {
                    let agreed = self.hibernation.agree(from, header.sender, &vote, &last);
                    agreed.map(|()| Bytes::new()).map_err(str::to_owned)
                }
                Err(malformed) => Err(malformed.to_string()),
            },
            Kind::Pulse | Kind::Wake => Err("this message has no answer".to_owned()),
            Kind::Pull => match message::decode_pull(body) {
                Ok(pull) => {
                    let (set, now) = (self.snapshots.clone(), self.started.elapsed());
                    let len = pull.len.min(MAX_PULL) as usize;
                    let read = R::blocking(move || set.read_stored(pull.id, pull.offset, len, now)).await;
                    read.map_err(|error| error.to_string())
                }
                Err(malformed) => Err(malformed.to_string()),
            },
        };
        match answer {
            Ok(answer) => reply.send(answer),
            Err(reason) => reply.refuse(reason),
        }
    }

    /// A lease that this replica granted before its start is not on disk. It keeps it by giving no vote until the lease
    /// would be over. A replica that may lack entries gives no vote at all.
    fn withholds_vote(&self, request: &VoteRequest<Types<R>>) -> bool {
        let holds_lease = self.votes_from.is_some_and(|start| R::Instant::now() < start);
        self.recovery.part() < Part::Votes
            || (!request.leadership_transfer && (holds_lease || self.hibernation.has_live_leader()))
    }
}
