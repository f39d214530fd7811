//! The messages between supervisors. The node's other requests have the same form and different names.

use std::time::Duration;

use bytes::Bytes;
use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_transport::link::{Class, Rpc, RpcError};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::condition::Source;
use super::round_trips::PROBE_TIMEOUT;
use crate::liveness::{decode, encode};
use crate::replication::raft::RaftShard;
use crate::runtime::Runtime;
use crate::state::Position;

/// A received request, for [`Supervisor::answer`](super::Supervisor::answer).
#[derive(Debug)]
pub struct Request(pub(super) Message);

impl Request {
    /// Returns `None` if the message is not for the supervisor.
    pub fn decode(message: &[u8]) -> Option<Self> {
        decode(message).map(Request)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Message {
    /// Requests an immediate reply.
    Ping,
    /// Requests a reply after a round trip to the receiver's peers and routers, for the transfer of a shard.
    Probe { shard: String },
    /// Requests the zenoh ids of the receiver's peers and routers.
    Peers,
    /// Asks whether the receiver's divergent replica is ready to succeed the sender, which reaches these nodes.
    Successor { group: GroupId, nodes: Vec<NodeId> },
    /// Makes the receiver's replica declare its keys and hold requests, to succeed the leader of `term`.
    StandBy { group: GroupId, term: u64 },
    /// Tells a replica that stands by which requests the sender has served.
    Succeed { group: GroupId, term: u64, served: Vec<u64> },
    /// Requests the end of the replica's log.
    Log { group: GroupId },
    /// Asks whether the replica is sound.
    Source { group: GroupId },
    /// Makes the replica read all its data: into a snapshot, if it has a log. Repeated with the same `id` until it is
    /// complete.
    Export { group: GroupId, id: u64 },
    /// Like `Export`, but a Raft replica only reads its current snapshot, and writes nothing.
    Verify { group: GroupId, id: u64 },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Reply {
    Done,
    Refused(String),
    Peers { ids: Vec<String>, expects_more: bool },
    Log(LogEnd),
    Source(Source),
    Exporting,
    Verified { items: u64 },
    Exported { id: Uuid, stored_bytes: u64, position: Option<Position> },
}

/// The end of a replica's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogEnd {
    /// Term and index of the last entry; `None` for an empty log.
    pub(super) last: Option<(u64, u64)>,
    /// Whether entries that the replica acknowledged may be missing.
    pub(super) incomplete: bool,
}

impl LogEnd {
    pub(super) fn of<R: Runtime>(raft: &RaftShard<R>) -> Self {
        LogEnd {
            last: raft.last_entry().map(|last| (last.term, last.index)),
            incomplete: raft.is_incomplete(),
        }
    }
}

impl Rpc for Message {
    type Reply = Reply;

    fn encode(&self) -> Bytes {
        encode(self)
    }

    fn decode_reply(response: &[u8]) -> Result<Reply, RpcError> {
        match decode(response).ok_or(RpcError::Malformed)? {
            Reply::Refused(reason) => Err(RpcError::Rejected(reason)),
            reply => Ok(reply),
        }
    }

    fn delivery(&self, _: usize) -> (Class, Duration) {
        let timeout = match self {
            Message::Ping => Duration::from_secs(1),
            Message::Peers => Duration::from_millis(500),
            Message::Probe { .. } => PROBE_TIMEOUT + Duration::from_millis(200),
            _ => Duration::from_secs(2),
        };
        (Class::Control, timeout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_messages_keep_their_form() {
        let group = GroupId(3);
        for (message, json) in [
            (encode(&Message::Ping), r#""ping""#),
            (encode(&Message::StandBy { group, term: 4 }), r#"{"stand_by":{"group":3,"term":4}}"#),
            (
                encode(&Message::Succeed { group, term: 4, served: vec![9] }),
                r#"{"succeed":{"group":3,"term":4,"served":[9]}}"#,
            ),
            (encode(&Message::Log { group }), r#"{"log":{"group":3}}"#),
            (
                encode(&Reply::Log(LogEnd { last: Some((1, 2)), incomplete: true })),
                r#"{"log":{"last":[1,2],"incomplete":true}}"#,
            ),
        ] {
            assert_eq!(message, format!("\x02{json}"));
        }
    }
}
