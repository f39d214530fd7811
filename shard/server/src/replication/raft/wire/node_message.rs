//! The encoding of node heartbeats and their replies. See `docs/internals/formats/raft.md`.

use bytes::Bytes;
use odgm_shard_protocol::object::GroupId;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::encode::{Malformed, Reader};
use super::message::{Header, Kind};
use crate::codec;

/// The sender leads `group` in `term`, and asks for the promise of `replica`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Leadership {
    pub(crate) group: u64,
    pub(crate) term: u64,
    pub(crate) replica: u64,
}

/// A heartbeat from one node to another, for all groups that the first leads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeHeartbeat {
    /// Identifies the list.
    pub(crate) hash: u64,
    /// Omitted if the receiver has it.
    pub(crate) list: Option<Vec<Leadership>>,
}

/// The answer of a replica to a [`Leadership`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Support {
    /// It renews its promise.
    Promised,
    /// It promises nothing, and needs a heartbeat of the group.
    NeedsHeartbeat,
    /// The node does not run the replica.
    Absent,
}

/// The reply to a [`NodeHeartbeat`]. It is `None` on the wire if the node does not have the list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeReply {
    /// The wall clock, NTP64.
    pub(crate) clock: u64,
    pub(crate) promise_ms: u32,
    /// The answers other than [`Support::Promised`], in order, by their position in the list.
    pub(crate) exceptions: Vec<(u32, Support)>,
}

impl NodeHeartbeat {
    /// Omits the list if its hash is `known`.
    pub(crate) fn of(list: Vec<Leadership>, known: Option<u64>) -> Self {
        let hash = xxh3_64(&codec::encode(&list));
        NodeHeartbeat { hash, list: (known != Some(hash)).then_some(list) }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let header = Header { kind: Kind::NodeHeartbeat, group: GroupId(0), target: 0, sender: 0 };
        [&header.alone()[..], &codec::encode(self)].concat().into()
    }

    pub(crate) fn decode(body: &Reader) -> Result<Self, Malformed> {
        codec::decode(&body.0).ok_or(Malformed("node heartbeat"))
    }
}

impl NodeReply {
    pub(crate) fn encode(reply: Option<&Self>) -> Bytes {
        codec::encode(&reply).into()
    }

    /// Returns `None` also for a malformed reply.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let reply: Self = codec::decode::<Option<Self>>(bytes)??;
        reply.exceptions.is_sorted_by(|one, next| one.0 < next.0).then_some(reply)
    }

    /// Returns the answers in the order of the list, and [`Support::Promised`] beyond its end.
    pub(crate) fn answers(&self) -> impl Iterator<Item = Support> {
        let mut exceptions = self.exceptions.iter().peekable();
        (0..)
            .map(move |at| exceptions.next_if(|(index, _)| *index == at).map_or(Support::Promised, |it| it.1))
    }
}
