//! The messages that a replica sends to its peers: pipelined appends, heartbeats, votes, transfers and
//! snapshots.
//!
//! The appends of a stream are queued on the links in order, but replies may arrive in any order. openraft
//! receives the replies in order, and the first error ends the stream. openraft then probes again which
//! entries the follower has.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use futures_util::future::{Either, select};
use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_transport::link::{Class, PeerId, longest_way};
use odgm_transport::timer::BoxFuture;
use openraft::alias::VoteOf;
use openraft::base::BoxStream;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
    RaftNetworkFactory,
};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RPCTypes};
use openraft_rt::Instant;

use super::message::{self, Header, Install, InstallState, Kind};
use super::pipeline::{Committed, Pipeline, PipelineOptions, Sent};
use super::router::RaftRouter;
use crate::replication::raft::election::liveness::{HeartbeatRoute, Liveness};
use crate::replication::raft::store::snapshot::SnapshotHandle;
use crate::replication::raft::types::{Member, Snapshot, Types};
use crate::runtime::{Runtime, unix_ms};

/// Timeout of an append, in addition to the allowance for its size. It is long because a disk may be slow; a
/// request to a disconnected peer fails immediately. Time spent on the link to the follower is not counted.
const APPEND_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time for which entries or a commit index are withheld from a follower for batching. If a follower in the
/// majority stalls, writes wait this long for the next follower.
const ROUND: Duration = Duration::from_millis(25);
/// Timeout of a single snapshot install request.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which a follower is polled for its snapshot progress.
const INSTALL_POLL: Duration = Duration::from_millis(100);
/// Minimum interval between equal warnings about the snapshot for one follower. openraft retries several times a second.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);
/// Maximum number of different warnings in that interval.
const WARNED_CAUSES: usize = 8;

/// Creates the RPC clients of a replica.
pub(crate) struct Network<R: Runtime> {
    pub(crate) router: Arc<RaftRouter<R>>,
    pub(crate) group: GroupId,
    pub(crate) replica: u64,
    pub(crate) window_bytes: usize,
    pub(crate) committed: Committed,
    pub(crate) liveness: Arc<Liveness<R>>,
    /// Source of append stream ids that are unique within this process.
    pub(crate) streams: Arc<AtomicU64>,
}

impl<R: Runtime> Network<R> {
    fn peer(&self, target: u64, member: &Member, kind: Kind) -> Peer<R> {
        Peer {
            router: self.router.clone(),
            group: self.group,
            replica: self.replica,
            target,
            to: PeerId(member.node),
            kind,
            committed: self.committed.clone(),
            window_bytes: self.window_bytes,
            liveness: self.liveness.clone(),
            streams: self.streams.clone(),
            warned: Vec::new(),
        }
    }
}

impl<R: Runtime> RaftNetworkFactory<Types<R>> for Network<R> {
    type Network = Peer<R>;

    async fn new_client(&mut self, target: u64, member: &Member) -> Peer<R> {
        self.peer(target, member, Kind::Append)
    }

    async fn new_heartbeat_client(&mut self, target: u64, member: &Member) -> Peer<R> {
        self.peer(target, member, Kind::Heartbeat)
    }
}

/// Another replica of the group.
pub(crate) struct Peer<R: Runtime> {
    router: Arc<RaftRouter<R>>,
    group: GroupId,
    replica: u64,
    target: u64,
    to: PeerId,
    /// The kind of its append streams: [`Kind::Append`] or [`Kind::Heartbeat`].
    kind: Kind,
    window_bytes: usize,
    committed: Committed,
    liveness: Arc<Liveness<R>>,
    streams: Arc<AtomicU64>,
    /// The logged failures to send a snapshot, without their figures.
    warned: Vec<(String, R::Instant)>,
}

type Answer = BoxFuture<'static, odgm_transport::Result<Bytes>>;

impl<R: Runtime> Peer<R> {
    fn header(&self, kind: Kind) -> Header {
        Header { kind, group: self.group, target: self.target, sender: self.replica }
    }

    fn request(&self, class: Class, message: Bytes, timeout: Duration) -> Answer {
        // The heartbeats of all groups share a flow. Entries and snapshots use one flow per group, so that
        // groups do not block each other.
        let flow = if class == Class::Control { class.into() } else { class.flow(self.group.0) };
        Box::pin(self.router.links().request(self.to, flow, message, timeout))
    }

    fn error(&self, action: RPCTypes, error: &odgm_transport::Error) -> RPCError<Types<R>> {
        self.failed(action)(error)
    }

    /// Returns a function that converts a transport error to an openraft error.
    fn failed(
        &self,
        action: RPCTypes,
    ) -> impl Fn(&odgm_transport::Error) -> RPCError<Types<R>> + Send + use<R> {
        use odgm_transport::Error;
        let (id, target) = (self.replica, self.target);
        move |error| match error {
            Error::Timeout(timeout) => RPCError::Timeout(Timeout { action, id, target, timeout: *timeout }),
            Error::Unreachable(_) | Error::Refused(_) | Error::Session(_) => {
                RPCError::Unreachable(Unreachable::new(error))
            }
            other => RPCError::Network(NetworkError::new(other)),
        }
    }

    async fn vote_by(
        &self,
        kind: Kind,
        request: &VoteRequest<Types<R>>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types<R>>, RPCError<Types<R>>> {
        if !self.liveness.may_request_vote(request.leadership_transfer_from.is_some()) {
            return Err(RPCError::Unreachable(Unreachable::from_string("this replica follows a leader")));
        }
        let message = message::encode_vote_request(self.header(kind), request);
        let sent = R::Instant::now();
        let answer = self.request(Class::Control, message, option.hard_ttl()).await;
        let answer = answer.map_err(|error| self.error(RPCTypes::Vote, &error))?;
        let response = self
            .liveness
            .clocks
            .take_clock(self.target, answer, sent)
            .and_then(message::decode_vote_response);
        response.map_err(|error| RPCError::Network(NetworkError::new(&error)))
    }
}

impl<R: Runtime> NetBackoff<Types<R>> for Peer<R> {
    fn backoff(&self) -> Option<Backoff> {
        // The backoff is short because a message to an absent peer fails immediately and costs nothing. Also,
        // a restarted replica counts toward a quorum only once it receives messages, and a rolling restart
        // may already be stopping the next node.
        let pauses = [50, 100].into_iter().chain(std::iter::repeat(200));
        Some(Backoff::new(pauses.map(Duration::from_millis)))
    }
}

impl<R: Runtime> NetStreamAppend<Types<R>> for Peer<R> {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> openraft::base::BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<Types<R>>, RPCError<Types<R>>>>, RPCError<Types<R>>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<Types<R>>> + OptionalSend + Unpin + 'static,
    {
        let beats = self.kind == Kind::Heartbeat;
        let timeout = if beats { self.liveness.options.election_max } else { APPEND_TIMEOUT };
        let class = if beats { Class::Control } else { Class::Log };
        let rounds = (!beats).then(|| self.router.rounds(ROUND));
        let flow = PipelineOptions { window_bytes: self.window_bytes, rounds };
        let stream =
            if beats { message::ASKS_FOR_PROMISE } else { self.streams.fetch_add(1, Ordering::Relaxed) };
        let peer = &*self;
        let transmit = move |request: AppendEntriesRequest<Types<R>>| {
            let (liveness, target, term) = (peer.liveness.clone(), peer.target, request.vote.leader_id.term);
            let unsent = |answer| Sent { bytes: 0, answer: Box::pin(std::future::ready(answer)) };
            match beats.then(|| liveness.route_heartbeat(target, term)) {
                None => liveness.note_append(),
                Some(HeartbeatRoute::Send) => {}
                Some(HeartbeatRoute::Answer) => return unsent(Ok(Ok(request.prev_log_id))),
                Some(HeartbeatRoute::Drop) => {
                    let unreachable = odgm_transport::Error::Unreachable(peer.to.0);
                    return unsent(Err(peer.error(RPCTypes::AppendEntries, &unreachable)));
                }
            }
            let stamp = liveness.acknowledgements.stamp();
            let message = message::encode_append(peer.header(peer.kind), stream, request);
            let bytes = message.len();
            // A node with a slow link may have an equally slow disk.
            let timeout = if beats { timeout } else { timeout + longest_way(bytes) };
            let (failed, answer) =
                (peer.failed(RPCTypes::AppendEntries), peer.request(class, message, timeout));
            let sent = R::Instant::now();
            let answer = async move {
                let bytes = answer.await.map_err(|error| failed(&error))?;
                // A heartbeat reply includes the follower's clock.
                let result = if beats { liveness.clocks.take_clock(target, bytes, sent) } else { Ok(bytes) };
                let result = result.and_then(message::decode_append_result);
                let (result, promise) =
                    result.map_err(|error| RPCError::Network(NetworkError::new(&error)))?;
                if matches!(result, Ok(_) | Err(AppendError::Conflict { .. })) {
                    liveness.acknowledgements.record(target, term, stamp, promise);
                }
                Ok(result)
            };
            Sent { bytes, answer: Box::pin(answer) }
        };
        let pipeline = Pipeline::<R, _, _>::new(flow, peer.committed.clone(), input, transmit);
        Box::pin(async move {
            let answers = futures_util::stream::unfold(Some(pipeline), |pipeline| async move {
                let mut pipeline = pipeline?;
                let answer = pipeline.next().await?;
                let is_usable = matches!(answer, Ok(Ok(_)));
                Some((answer, is_usable.then_some(pipeline)))
            });
            let answers: BoxStream<'s, _> = Box::pin(answers);
            Ok(answers)
        })
    }
}

impl<R: Runtime> NetVote<Types<R>> for Peer<R> {
    async fn vote(
        &mut self,
        request: VoteRequest<Types<R>>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types<R>>, RPCError<Types<R>>> {
        self.vote_by(Kind::Vote, &request, option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types<R>>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types<R>>, RPCError<Types<R>>> {
        self.vote_by(Kind::PreVote, &request, option).await
    }
}

impl<R: Runtime> NetTransferLeader<Types<R>> for Peer<R> {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types<R>>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types<R>>, RPCError<Types<R>>> {
        // The successor is elected regardless of the promises.
        self.liveness.acknowledgements.revoke(request.from_leader().leader_id.term);
        let message = message::encode_transfer(self.header(Kind::Transfer), &request);
        let answer = self.request(Class::Control, message, option.hard_ttl()).await;
        let answer = answer.map_err(|error| self.error(RPCTypes::TransferLeader, &error))?;
        message::decode_transfer_result(answer).map_err(|error| RPCError::Network(NetworkError::new(&error)))
    }
}

impl<R: Runtime> NetSnapshot<Types<R>> for Peer<R> {
    type SnapshotData = SnapshotHandle;

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types<R>>,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types<R>>, StreamingError<Types<R>>> {
        let sent = {
            let sending = std::pin::pin!(self.offer(vote, snapshot, option.hard_ttl()));
            match select(sending, std::pin::pin!(cancel)).await {
                Either::Left((sent, _)) => sent,
                Either::Right((closed, _)) => return Err(StreamingError::Closed(closed)),
            }
        };
        // openraft does not log these errors. An absent node is reported elsewhere.
        if let Err(error) = &sent
            && self.router.links().peers().contains_key(&self.to)
            && self.note_failure(&error.to_string())
        {
            let (group, follower) = (self.group, NodeId(self.to.0));
            tracing::warn!(%group, %follower, %error, "failed to send a snapshot; retrying");
        }
        sent
    }
}

impl<R: Runtime> Peer<R> {
    /// Returns whether to log a failure to send a snapshot.
    fn note_failure(&mut self, error: &str) -> bool {
        let cause = error.replace(|it: char| it.is_ascii_digit() || it == '.', "");
        self.warned.retain(|(_, at)| at.elapsed() < WARNING_INTERVAL);
        let is_new =
            self.warned.len() < WARNED_CAUSES && self.warned.iter().all(|(known, _)| *known != cause);
        self.warned.extend(is_new.then(|| (cause, R::Instant::now())));
        is_new
    }

    /// Offers a snapshot until the follower has installed it. Fails if there is no progress for `idle`.
    async fn offer(
        &self,
        vote: VoteOf<Types<R>>,
        snapshot: Snapshot,
        idle: Duration,
    ) -> Result<SnapshotResponse<Types<R>>, StreamingError<Types<R>>> {
        if self.router.room().is_full(self.group, NodeId(self.to.0)) {
            return Err(StreamingError::Unreachable(Unreachable::from_string(
                "follower has insufficient disk space for a snapshot",
            )));
        }
        // A full local disk must not stop the group: openraft retries later.
        let local = |error: odgm_storage::Error| StreamingError::Unreachable(Unreachable::new(&error));
        let (set, id) = (snapshot.snapshot.set.clone(), snapshot.snapshot.meta.id);
        let mut install = Install { vote, id, stored_bytes: 0, meta: snapshot.meta };
        if set.has_checkpoint(id) {
            let measured = set.clone();
            install.stored_bytes = R::blocking(move || measured.offered_bytes(id)).await;
            if let Some(response) = self.await_install(Kind::InstallCheckpoint, &install, idle).await? {
                set.end_sending(id);
                return Ok(response);
            }
        }
        // The file is written only now that the follower has answered.
        let created = unix_ms(R::wall_clock());
        install.stored_bytes =
            R::blocking(move || set.portable(id, created)).await.map_err(local)?.stored_bytes;
        let response = self.await_install(Kind::Install, &install, idle).await?;
        response.ok_or_else(|| {
            StreamingError::Unreachable(Unreachable::from_string("follower accepts no snapshot"))
        })
    }

    /// Returns `None` if the follower does not take this form of the snapshot.
    async fn await_install(
        &self,
        kind: Kind,
        install: &Install,
        idle: Duration,
    ) -> Result<Option<SnapshotResponse<Types<R>>>, StreamingError<Types<R>>> {
        let message = message::encode_install(self.header(kind), install);
        let mut progress: Option<(u64, u32)> = None;
        let max_idle_polls = u32::try_from(idle.as_millis() / INSTALL_POLL.as_millis()).unwrap_or(u32::MAX);
        loop {
            let answer = self.request(Class::Bulk, message.clone(), INSTALL_TIMEOUT).await;
            if matches!(&answer, Err(odgm_transport::Error::Refused(reason)) if message::is_unknown_kind(reason))
            {
                return Ok(None);
            }
            let answer = answer
                .map_err(|error| StreamingError::from(self.error(RPCTypes::InstallSnapshot, &error)))?;
            let state = message::decode_install_state(answer)
                .map_err(|error| StreamingError::Network(NetworkError::new(&error)))?;
            match state {
                InstallState::Done(vote) => return Ok(Some(SnapshotResponse::new(vote))),
                InstallState::WantsFile => return Ok(None),
                InstallState::Failed(reason) => {
                    return Err(StreamingError::Unreachable(Unreachable::from_string(reason)));
                }
                // The import continues after the last byte has arrived, so the idle timeout applies only to
                // the transfer.
                InstallState::Working(offset) if offset < install.stored_bytes => {
                    let polls = match progress {
                        Some((last, polls)) if last == offset => polls + 1,
                        _ => 0,
                    };
                    if polls > max_idle_polls {
                        return Err(StreamingError::Timeout(Timeout {
                            action: RPCTypes::InstallSnapshot,
                            id: self.replica,
                            target: self.target,
                            timeout: idle,
                        }));
                    }
                    progress = Some((offset, polls));
                }
                InstallState::Working(_) => {}
            }
            R::sleep(INSTALL_POLL).await;
        }
    }
}
