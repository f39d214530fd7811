//! Messages for restore handling: one byte for the message family, followed by JSON.

use std::time::Duration;

use bytes::Bytes;
use odgm_shard_protocol::object::{GroupId, ReplicaId};
use odgm_transport::link::{Class, Rpc, RpcError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::generation::Generation;
use crate::state::Position;

/// First byte of every message of this module on a link.
pub const VOLUME_MESSAGE: u8 = 7;

/// Timeout of a request to a peer.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

/// A request from one node to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Request {
    /// Compares generations. The reply is a [`Compared`].
    Compare(Generations),
    /// Queries the state of a replica. The reply is a [`ReplicaState`].
    Probe(Probe),
}

/// The generations that two nodes exchange.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Generations {
    /// The sender's last durable generation.
    pub(super) mine: Option<Generation>,
    /// The last generation that the receiver has reported to the sender.
    pub(super) yours: Option<Generation>,
}

/// The reply to [`Request::Compare`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Compared {
    pub(super) generations: Generations,
    /// False while the sender has detected a restore but has not yet notified its replicas.
    pub(super) safe: bool,
}

/// A query about the replica of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Probe {
    /// Whether the replica is the leader, as confirmed by a quorum.
    Leader { group: GroupId },
    /// The entry that the replica has applied at this index.
    Entry { group: GroupId, index: u64 },
    /// Whether the replica can accept the entries of a restored `mst` or `eventual` replica.
    Heir { group: GroupId },
}

/// The reply to a [`Probe`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ReplicaState {
    /// The replica does not exist or cannot answer the query.
    Unknown,
    /// The replica is not the leader, or no quorum confirms its leadership.
    NotLeader,
    /// The replica is the leader, and its log ends at `last`.
    Leader { replica: ReplicaId, last: Position },
    /// The hash of the entry.
    Entry { hash: u64 },
    /// The replica is running, and may have removed tombstones up to this time.
    Running { retired: u64 },
    /// The replica was also restored. Its logical clock indicates how recent its copy is.
    Restored { clock: u64 },
}

pub(super) fn encode<T: Serialize>(message: &T) -> Bytes {
    let mut bytes = vec![VOLUME_MESSAGE];
    serde_json::to_writer(&mut bytes, message).expect("messages are plain data: encoding them cannot fail");
    bytes.into()
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    serde_json::from_slice(bytes.strip_prefix(&[VOLUME_MESSAGE])?).ok()
}

impl Rpc for Generations {
    type Reply = Compared;

    fn encode(&self) -> Bytes {
        encode(&Request::Compare(*self))
    }

    fn decode_reply(response: &[u8]) -> Result<Compared, RpcError> {
        decode(response).ok_or(RpcError::Malformed)
    }

    fn delivery(&self, _: usize) -> (Class, Duration) {
        (Class::Control, TIMEOUT)
    }
}

impl Rpc for Probe {
    type Reply = ReplicaState;

    fn encode(&self) -> Bytes {
        encode(&Request::Probe(*self))
    }

    fn decode_reply(response: &[u8]) -> Result<ReplicaState, RpcError> {
        decode(response).ok_or(RpcError::Malformed)
    }

    fn delivery(&self, _: usize) -> (Class, Duration) {
        (Class::Control, TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_its_documented_form_and_garbage_is_rejected() {
        let mine = Some(Generation { sequence: 3, run: 9 });
        let request = Request::Compare(Generations { mine, yours: None });
        let bytes = encode(&request);
        assert_eq!(bytes[1..], br#"{"compare":{"mine":{"sequence":3,"run":9},"yours":null}}"#[..]);
        assert_eq!(decode(&bytes), Some(request));
        for garbage in [&b""[..], b"\x07", b"\x07{}", b"\x07{\"probe\":1}", &bytes[1..]] {
            assert_eq!(decode::<Request>(garbage), None);
        }
    }
}
