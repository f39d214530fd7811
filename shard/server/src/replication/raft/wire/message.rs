//! The messages between replicas and their wire encoding. See `docs/internals/formats/raft.md`.
//!
//! A message consists of a header (kind, group, target replica, sender) and a body. The payload of an entry
//! is copied into a frame and sliced out of it, never re-encoded.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use odgm_shard_protocol::object::GroupId;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use uuid::Uuid;

use super::encode::{
    Malformed, Reader, decode_membership, encode_membership, get_entry, put_bytes, put_entry, put_log_id,
    put_optional_log_id, put_vote,
};
use crate::replication::raft::types::{LogId, SnapshotMeta, Types, Vote};
use crate::runtime::Runtime;

/// First byte of every Raft message on a link.
pub const RAFT_MESSAGE: u8 = 1;
/// Version of the message format.
const VERSION: u8 = 1;
/// Size of a header, in bytes.
const HEADER_BYTES: usize = 27;

/// Stream number with which a heartbeat requests the follower's promise in the reply. Leaders that cannot
/// decode a promise use random stream numbers for their heartbeats.
pub(crate) const ASKS_FOR_PROMISE: u64 = 0;

/// The type of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Appends entries. Ordered within one stream of one leader.
    Append = 1,
    /// An empty append that shows that the leader is alive.
    Heartbeat = 2,
    Vote = 3,
    PreVote = 4,
    Transfer = 5,
    /// Installs a snapshot by pulling it from the sender.
    Install = 6,
    /// Requests a byte range of a snapshot.
    Pull = 7,
    /// Makes a leader of cluster format 3 resume its heartbeats. One-way. That format also uses kinds 8 and 9.
    Wake = 10,
    /// Asks a node for the promises of its followers, for all groups that the sender leads.
    NodeHeartbeat = 11,
    /// Like `Install`, for the files of a checkpoint. With a size of 0, it only asks whether the follower wants a snapshot.
    InstallCheckpoint = 12,
    /// Requests a byte range of those files.
    PullCheckpoint = 13,
}

const UNKNOWN_KIND: Malformed = Malformed("message kind");
/// The same in version 0.1.
const EARLIER_UNKNOWN_KIND: Malformed = Malformed("kind of message");

/// Returns whether a node of any version has refused a message because it does not know its kind.
pub(crate) fn is_unknown_kind(reason: &str) -> bool {
    [UNKNOWN_KIND, EARLIER_UNKNOWN_KIND].iter().any(|refusal| reason.contains(refusal.0))
}

/// The kind, target and sender of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) kind: Kind,
    pub(crate) group: GroupId,
    pub(crate) target: u64,
    pub(crate) sender: u64,
}

impl Header {
    fn start(self, body_bytes: usize) -> BytesMut {
        let mut bytes = BytesMut::with_capacity(HEADER_BYTES + body_bytes);
        bytes.put_u8(RAFT_MESSAGE);
        bytes.put_u8(VERSION);
        bytes.put_u8(self.kind as u8);
        bytes.put_u64_le(self.group.0);
        bytes.put_u64_le(self.target);
        bytes.put_u64_le(self.sender);
        bytes
    }

    /// Encodes a message without a body.
    pub(crate) fn alone(self) -> Bytes {
        self.start(0).freeze()
    }

    /// Splits a message into its header and body.
    pub(crate) fn decode(message: Bytes) -> Result<(Header, Reader), Malformed> {
        let mut reader = Reader(message);
        if reader.u8()? != RAFT_MESSAGE || reader.u8()? != VERSION {
            return Err(Malformed("message version"));
        }
        let kind = match reader.u8()? {
            1 => Kind::Append,
            2 => Kind::Heartbeat,
            3 => Kind::Vote,
            4 => Kind::PreVote,
            5 => Kind::Transfer,
            6 => Kind::Install,
            7 => Kind::Pull,
            10 => Kind::Wake,
            11 => Kind::NodeHeartbeat,
            12 => Kind::InstallCheckpoint,
            13 => Kind::PullCheckpoint,
            _ => return Err(UNKNOWN_KIND),
        };
        let group = GroupId(reader.u64()?);
        Ok((Header { kind, group, target: reader.u64()?, sender: reader.u64()? }, reader))
    }
}

/// Encodes a stream id followed by zero or more entries.
pub(crate) fn encode_append<R: Runtime>(
    header: Header,
    stream: u64,
    request: AppendEntriesRequest<Types<R>>,
) -> Bytes {
    let size: usize = request
        .entries
        .iter()
        .map(|entry| match &entry.payload {
            crate::replication::raft::types::EntryPayload::Normal(payload) => payload.0.len() + 21,
            _ => 256,
        })
        .sum();
    let mut bytes = header.start(size + 80);
    bytes.put_u64_le(stream);
    put_vote(&mut bytes, &request.vote);
    put_optional_log_id(&mut bytes, request.prev_log_id.as_ref());
    put_optional_log_id(&mut bytes, request.leader_commit.as_ref());
    bytes.put_u32_le(u32::try_from(request.entries.len()).expect("openraft bounds the entries of a request"));
    for entry in request.entries {
        put_entry(&mut bytes, entry);
    }
    bytes.freeze()
}

pub(crate) fn decode_append<R: Runtime>(
    mut body: Reader,
) -> Result<(u64, AppendEntriesRequest<Types<R>>), Malformed> {
    let stream = body.u64()?;
    let vote = body.vote()?;
    let prev_log_id = body.optional_log_id()?;
    let leader_commit = body.optional_log_id()?;
    let count = body.u32()?;
    // Do not size an allocation by an untrusted count.
    let mut entries = Vec::with_capacity(count.min(1024) as usize);
    for _ in 0..count {
        entries.push(get_entry(&mut body)?);
    }
    body.finish()?;
    Ok((stream, AppendEntriesRequest { vote, prev_log_id, entries, leader_commit }))
}

pub(crate) fn encode_append_result<R: Runtime>(result: &AppendResult<Types<R>>) -> Bytes {
    let mut bytes = BytesMut::with_capacity(18);
    match result {
        Ok(matched) => {
            bytes.put_u8(0);
            put_optional_log_id(&mut bytes, matched.as_ref());
        }
        // The format has no field for the hint. Without one, the leader finds the common entry by bisection.
        Err(AppendError::Conflict { log_id: id, hint: _ }) => {
            bytes.put_u8(1);
            put_log_id(&mut bytes, id);
        }
        Err(AppendError::HigherVote(vote)) => {
            bytes.put_u8(2);
            put_vote(&mut bytes, vote);
        }
    }
    bytes.freeze()
}

/// Prefixes a reply with the sender's wall clock time (NTP64).
pub(crate) fn with_clock(wall: u64, answer: &Bytes) -> Bytes {
    let mut bytes = BytesMut::with_capacity(8 + answer.len());
    bytes.put_u64_le(wall);
    bytes.put_slice(answer);
    bytes.freeze()
}

/// Splits a reply into its wall clock prefix and the remainder.
pub(crate) fn split_clock(bytes: Bytes) -> Result<(u64, Bytes), Malformed> {
    let mut reader = Reader(bytes);
    Ok((reader.u64()?, reader.0))
}

/// Encodes an append result followed by the duration for which the follower will not vote.
pub(crate) fn with_promise(result: &Bytes, promise: Duration) -> Bytes {
    let mut bytes = BytesMut::with_capacity(result.len() + 4);
    bytes.put_slice(result);
    bytes.put_u32_le(u32::try_from(promise.as_millis()).unwrap_or(u32::MAX));
    bytes.freeze()
}

/// Decodes an append result, and the promise if the follower made one.
pub(crate) fn decode_append_result<R: Runtime>(
    bytes: Bytes,
) -> Result<(AppendResult<Types<R>>, Option<Duration>), Malformed> {
    let mut reader = Reader(bytes);
    let result = match reader.u8()? {
        0 => Ok(reader.optional_log_id()?),
        1 => Err(AppendError::Conflict { log_id: reader.log_id()?, hint: None }),
        2 => Err(AppendError::HigherVote(reader.vote()?)),
        _ => return Err(Malformed("append response")),
    };
    let promise = if reader.0.is_empty() { None } else { Some(Duration::from_millis(reader.u32()?.into())) };
    reader.finish()?;
    Ok((result, promise))
}

pub(crate) fn encode_vote_request<R: Runtime>(header: Header, request: &VoteRequest<Types<R>>) -> Bytes {
    let mut bytes = header.start(40);
    put_vote(&mut bytes, &request.vote);
    put_optional_log_id(&mut bytes, request.last_log_id.as_ref());
    bytes.put_u8(u8::from(request.leadership_transfer_from.is_some()));
    bytes.freeze()
}

/// A vote request as it is sent. That of a transfer does not name the leader that asked for the election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Candidacy {
    pub(crate) vote: Vote,
    pub(crate) last_log_id: Option<LogId>,
    pub(crate) is_transfer: bool,
}

impl Candidacy {
    /// Returns the request for a replica whose vote is `own`. A successor campaigns in the term after that of its
    /// leader, and a term has one leader, so the term identifies the leader whose lease the request overrides.
    pub(crate) fn request<R: Runtime>(self, own: Vote) -> VoteRequest<Types<R>> {
        let follows_own =
            own.committed && own.leader_id.term.checked_add(1) == Some(self.vote.leader_id.term);
        let leadership_transfer_from = (self.is_transfer && follows_own).then_some(own);
        VoteRequest { vote: self.vote, last_log_id: self.last_log_id, leadership_transfer_from }
    }
}

pub(crate) fn decode_vote_request(mut body: Reader) -> Result<Candidacy, Malformed> {
    let candidacy =
        Candidacy { vote: body.vote()?, last_log_id: body.optional_log_id()?, is_transfer: body.flag()? };
    body.finish()?;
    Ok(candidacy)
}

pub(crate) fn encode_vote_response<R: Runtime>(response: &VoteResponse<Types<R>>) -> Bytes {
    let mut bytes = BytesMut::with_capacity(40);
    put_vote(&mut bytes, &response.vote);
    bytes.put_u8(u8::from(response.vote_granted));
    put_optional_log_id(&mut bytes, response.last_log_id.as_ref());
    bytes.freeze()
}

pub(crate) fn decode_vote_response<R: Runtime>(bytes: Bytes) -> Result<VoteResponse<Types<R>>, Malformed> {
    let mut reader = Reader(bytes);
    let response = VoteResponse {
        vote: reader.vote()?,
        vote_granted: reader.flag()?,
        last_log_id: reader.optional_log_id()?,
    };
    reader.finish()?;
    Ok(response)
}

pub(crate) fn encode_transfer<R: Runtime>(
    header: Header,
    request: &TransferLeaderRequest<Types<R>>,
) -> Bytes {
    let mut bytes = header.start(48);
    put_vote(&mut bytes, request.from_leader());
    bytes.put_u64_le(*request.to_node_id());
    put_optional_log_id(&mut bytes, request.last_log_id());
    bytes.freeze()
}

pub(crate) fn decode_transfer<R: Runtime>(
    mut body: Reader,
) -> Result<TransferLeaderRequest<Types<R>>, Malformed> {
    let (from, to, last) = (body.vote()?, body.u64()?, body.optional_log_id()?);
    body.finish()?;
    Ok(TransferLeaderRequest::new(from, to, last))
}

pub(crate) fn encode_transfer_result<R: Runtime>(result: &TransferLeaderResponse<Types<R>>) -> Bytes {
    let mut bytes = BytesMut::with_capacity(36);
    match result {
        Ok(()) => bytes.put_u8(0),
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            bytes.put_u8(1);
            put_vote(&mut bytes, expected);
            put_vote(&mut bytes, actual);
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            bytes.put_u8(2);
            put_optional_log_id(&mut bytes, expected.as_ref());
            put_optional_log_id(&mut bytes, actual.as_ref());
        }
    }
    bytes.freeze()
}

pub(crate) fn decode_transfer_result<R: Runtime>(
    bytes: Bytes,
) -> Result<TransferLeaderResponse<Types<R>>, Malformed> {
    let mut reader = Reader(bytes);
    let result = match reader.u8()? {
        0 => Ok(()),
        1 => Err(TransferLeaderError::VoteChanged { expected: reader.vote()?, actual: reader.vote()? }),
        2 => Err(TransferLeaderError::LogNotFlushed {
            expected: reader.optional_log_id()?,
            actual: reader.optional_log_id()?,
        }),
        _ => return Err(Malformed("leadership transfer response")),
    };
    reader.finish()?;
    Ok(result)
}

/// A snapshot for a follower to pull and install.
#[derive(Debug, Clone)]
pub(crate) struct Install {
    pub(crate) vote: Vote,
    pub(crate) id: Uuid,
    pub(crate) stored_bytes: u64,
    pub(crate) meta: SnapshotMeta,
}

/// The progress of a snapshot installation on a follower.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum InstallState {
    /// The number of bytes pulled so far.
    Working(u64),
    /// The follower has installed the snapshot, or rejected it because it has seen this vote.
    Done(Vote),
    /// The installation failed. The next request resumes it.
    Failed(String),
    /// The follower asks for the portable file instead of the checkpoint.
    WantsFile,
}

pub(crate) fn encode_install(header: Header, install: &Install) -> Bytes {
    let membership = encode_membership(&install.meta.last_membership);
    let mut bytes = header.start(64 + membership.len());
    put_vote(&mut bytes, &install.vote);
    bytes.put_u128_le(install.id.as_u128());
    bytes.put_u64_le(install.stored_bytes);
    put_optional_log_id(&mut bytes, install.meta.last_log_id.as_ref());
    put_bytes(&mut bytes, &membership);
    bytes.freeze()
}

pub(crate) fn decode_install(mut body: Reader) -> Result<Install, Malformed> {
    let (vote, id, stored_bytes) = (body.vote()?, Uuid::from_u128(body.u128()?), body.u64()?);
    let last_log_id: Option<LogId> = body.optional_log_id()?;
    let last_membership = decode_membership(&body.bytes()?)?;
    body.finish()?;
    Ok(Install { vote, id, stored_bytes, meta: SnapshotMeta { last_log_id, last_membership } })
}

pub(crate) fn encode_install_state(state: &InstallState) -> Bytes {
    let mut bytes = BytesMut::with_capacity(32);
    match state {
        InstallState::Working(offset) => {
            bytes.put_u8(0);
            bytes.put_u64_le(*offset);
        }
        InstallState::Done(vote) => {
            bytes.put_u8(1);
            put_vote(&mut bytes, vote);
        }
        InstallState::WantsFile => bytes.put_u8(3),
        InstallState::Failed(reason) => {
            bytes.put_u8(2);
            put_bytes(&mut bytes, reason.as_bytes());
        }
    }
    bytes.freeze()
}

pub(crate) fn decode_install_state(bytes: Bytes) -> Result<InstallState, Malformed> {
    let mut reader = Reader(bytes);
    let state = match reader.u8()? {
        0 => InstallState::Working(reader.u64()?),
        1 => InstallState::Done(reader.vote()?),
        3 => InstallState::WantsFile,
        2 => InstallState::Failed(String::from_utf8_lossy(&reader.bytes()?).into_owned()),
        _ => return Err(Malformed("snapshot install response")),
    };
    reader.finish()?;
    Ok(state)
}

/// A range of a snapshot's stored form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Pull {
    pub(crate) id: Uuid,
    pub(crate) offset: u64,
    pub(crate) len: u32,
}

pub(crate) fn encode_pull(header: Header, pull: Pull) -> Bytes {
    let mut bytes = header.start(28);
    bytes.put_u128_le(pull.id.as_u128());
    bytes.put_u64_le(pull.offset);
    bytes.put_u32_le(pull.len);
    bytes.freeze()
}

pub(crate) fn decode_pull(mut body: Reader) -> Result<Pull, Malformed> {
    let pull = Pull { id: Uuid::from_u128(body.u128()?), offset: body.u64()?, len: body.u32()? };
    body.finish()?;
    Ok(pull)
}

#[cfg(test)]
mod tests {
    use super::is_unknown_kind;

    #[test]
    fn every_released_refusal_of_an_unknown_kind_is_recognized() {
        assert!(["malformed kind of message", "malformed message kind"].into_iter().all(is_unknown_kind));
        assert!(!is_unknown_kind("the replica is busy"));
    }
}
