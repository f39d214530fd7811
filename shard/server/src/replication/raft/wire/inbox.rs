//! Handles the messages that a replica receives from its peers: appends sequentially, all other requests
//! concurrently.
//!
//! The appends of a stream reach openraft in order and in batches, so that one fsync covers them all. Replies
//! are sent as the appends become durable.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use odgm_transport::link::ReplyToken;
use openraft::raft::AppendEntriesRequest;
use openraft_rt::{Instant, WatchReceiver};
use tokio::sync::mpsc;

use super::message::{self, Candidacy, Kind};
use super::router::Request;
use crate::replication::raft::election::liveness::Liveness;
use crate::replication::raft::heartbeats::replies::Heartbeats;
use crate::replication::raft::repair::fork::ForkCheck;
use crate::replication::raft::repair::incomplete::{Part, Recovery};
use crate::replication::raft::repair::quarantine::Quarantine;
use crate::replication::raft::store::admission::Admission;
use crate::replication::raft::store::pull::Puller;
use crate::replication::raft::store::snapshot::SnapshotSet;
use crate::replication::raft::store::state_machine::Raft;
use crate::replication::raft::types::Types;
use crate::runtime::Runtime;

/// Capacity of the append queue of a stream.
const STREAM_QUEUE: usize = 64;
/// Maximum number of requests other than appends that are handled concurrently.
const MAX_CONCURRENT_REQUESTS: usize = 64;
/// Maximum size of a snapshot range in a reply.
const MAX_PULL: u32 = 4 << 20;

/// One stream of appends from one leader.
struct AppendStream<R: Runtime> {
    sender: u64,
    stream: u64,
    requests: mpsc::Sender<Box<AppendEntriesRequest<Types<R>>>>,
    /// Reply tokens, in request order.
    replies: mpsc::Sender<ReplyToken>,
    answering: R::JoinHandle<()>,
}

impl<R: Runtime> AppendStream<R> {
    fn open(raft: &Raft<R>, sender: u64, stream: u64) -> Self {
        let (requests, receiver) = mpsc::channel(STREAM_QUEUE);
        // Exceeds the number of requests pending in openraft, so that this channel never blocks it.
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

    /// Replies to the requests that openraft has accepted, then closes the stream.
    async fn close(self) {
        let AppendStream { requests, replies, answering, .. } = self;
        drop((requests, replies));
        if let Err(error) = answering.await {
            tracing::error!(%error, "append stream task failed");
        }
    }

    async fn push(&mut self, request: AppendEntriesRequest<Types<R>>, reply: ReplyToken) -> bool {
        // Queue the token first: the reply may be ready as soon as the request is queued.
        self.replies.send(reply).await.is_ok() && self.requests.send(Box::new(request)).await.is_ok()
    }
}

/// Serves appends until the mailbox is closed.
pub(crate) async fn serve_appends<R: Runtime>(
    raft: Raft<R>,
    liveness: Arc<Liveness<R>>,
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
        // Once an append is rejected, later appends of the same stream would leave a gap.
        if quarantine.refuses_appends() || paused == Some((sender, stream)) {
            paused = Some((sender, stream));
            request.reply.refuse("replica is quarantined and waiting for a snapshot".to_owned());
            continue;
        }
        if let Err(reason) = forks.admit_append(&append).await {
            request.reply.refuse(reason);
            continue;
        }
        if !admission.admits((sender, stream), &append) {
            request.reply.refuse("node is out of disk space".to_owned());
            continue;
        }
        liveness.hear_leader();
        let mut open = match current.take() {
            Some(open) if open.sender == sender && open.stream == stream => open,
            ended => {
                if let Some(ended) = ended {
                    ended.close().await;
                }
                AppendStream::open(&raft, sender, stream)
            }
        };
        // A stream that ended with a conflict rejects later appends: the leader opens a new stream.
        open.push(append, request.reply).await;
        current = Some(open);
    }
    if let Some(ended) = current {
        ended.close().await;
    }
}

fn with_own_clock<R: Runtime>(answer: &Bytes) -> Bytes {
    message::with_clock(R::wall_clock(), answer)
}

/// Handles all requests except appends.
pub(crate) struct RpcHandler<R: Runtime> {
    pub(crate) raft: Raft<R>,
    pub(crate) heartbeats: Heartbeats<R>,
    pub(crate) liveness: Arc<Liveness<R>>,
    pub(crate) snapshots: Arc<SnapshotSet>,
    pub(crate) puller: Puller<R>,
    pub(crate) started: R::Instant,
    /// Time from which this replica votes. The delay does not apply to a leadership transfer.
    pub(crate) votes_from: Option<R::Instant>,
    pub(crate) recovery: Arc<Recovery>,
    pub(crate) forks: Arc<ForkCheck<R>>,
}

/// Serves all requests except appends until the mailbox is closed.
pub(crate) async fn serve_requests<R: Runtime>(
    handler: RpcHandler<R>,
    mut mailbox: mpsc::Receiver<Box<Request>>,
) {
    let handler = &handler;
    let mut answering_requests = FuturesUnordered::new();
    loop {
        if answering_requests.len() >= MAX_CONCURRENT_REQUESTS {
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
            Kind::Append => Err("append received outside its stream".to_owned()),
            Kind::Heartbeat => match message::decode_append(body) {
                Ok((stream, request)) => {
                    if let Err(reason) = self.forks.admit_append(&request).await {
                        return reply.refuse(reason);
                    }
                    let answer = self.heartbeats.answer(from, stream, request).await;
                    answer.map(|answer| with_own_clock::<R>(&answer))
                }
                Err(malformed) => Err(malformed.to_string()),
            },
            Kind::Vote | Kind::PreVote => match message::decode_vote_request(body) {
                Ok(candidacy) => self.vote(header.kind, candidacy).await,
                Err(malformed) => Err(malformed.to_string()),
            },
            Kind::Transfer => match message::decode_transfer(body) {
                Ok(request) => {
                    self.liveness.release_promise(request.from_leader().leader_id.term);
                    match self.raft.handle_transfer_leader(request).await {
                        Ok(response) => Ok(message::encode_transfer_result(&response)),
                        Err(error) => Err(error.to_string()),
                    }
                }
                Err(malformed) => Err(malformed.to_string()),
            },
            Kind::Install | Kind::InstallCheckpoint => match message::decode_install(body) {
                Ok(install) => {
                    let last = install.meta.last_log_id.as_ref();
                    if let Err(reason) = self.forks.admit_snapshot(&install.vote, last).await {
                        return reply.refuse(reason);
                    }
                    let state = self.puller.offer(&self.raft, install, from, header);
                    Ok(message::encode_install_state(&state))
                }
                Err(malformed) => Err(malformed.to_string()),
            },
            Kind::Wake | Kind::NodeHeartbeat => Err("not a request for a replica".to_owned()),
            Kind::Pull | Kind::PullCheckpoint => match message::decode_pull(body) {
                Ok(pull) => {
                    let (set, now) = (self.snapshots.clone(), self.started.elapsed());
                    let len = pull.len.min(MAX_PULL) as usize;
                    let read = R::blocking(move || match header.kind {
                        Kind::Pull => set.read_stored(pull.id, pull.offset, len, now),
                        _ => set.source(pull.id, R::uptime())?.read(pull.offset, len),
                    })
                    .await;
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

    async fn vote(&self, kind: Kind, candidacy: Candidacy) -> Result<Bytes, String> {
        if self.withholds_vote(candidacy) {
            return Err("vote withheld".to_owned());
        }
        let request = candidacy.request(self.raft.metrics().borrow_watched().vote);
        let response = match kind {
            Kind::PreVote => self.raft.pre_vote(request).await,
            _ => self.raft.vote(request).await,
        };
        let response = response.map_err(|error| error.to_string())?;
        Ok(with_own_clock::<R>(&message::encode_vote_response(&response)))
    }

    /// Leases granted before startup are not persisted, so the replica honors them by not voting until they
    /// would have expired. A replica that may be missing entries does not vote at all.
    fn withholds_vote(&self, candidacy: Candidacy) -> bool {
        let holds_lease = self.votes_from.is_some_and(|start| R::Instant::now() < start);
        self.recovery.part() < Part::Votes
            || (holds_lease && !candidacy.is_transfer)
            || !self.liveness.may_vote(candidacy.is_transfer)
    }
}
