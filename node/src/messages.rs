//! What nodes ask and tell each other outside of their shards: who they are, who is a member, and who serves what.
//!
//! One byte that tells them from the messages of the shards, then JSON: they are few, and a person who reads a trace
//! should understand them.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use odgm_shard::cluster::program::Program;
use odgm_shard::cluster::votes::Votes;
use odgm_shard::cluster::{ClusterMap, CollectionSpec, NodeRecord};
use odgm_shard::object::{GroupId, NodeId, ReplicaId};
use odgm_shard::replication::raft::RaftShard;
use odgm_shard::runtime::CoreRuntime;
use odgm_transport::link::{Class, Links, PeerId};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use uuid::Uuid;

use crate::consistency::messages::{CheckReply, CheckRequest};

/// How long a node may take to answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The first byte of a node's message.
pub(crate) const FAMILY: u8 = 2;

/// What one node asks or tells another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NodeRequest {
    /// Who are you, and which cluster do you belong to?
    Hello,
    /// You are an initial member of this new cluster. Repeats change nothing.
    #[serde(rename = "found")]
    Bootstrap {
        /// The cluster's id.
        cluster: Uuid,
        /// All initial members.
        members: Vec<NodeRecord>,
    },
    /// You are a new member of this cluster. Repeats change nothing.
    #[serde(rename = "adopt")]
    Join {
        /// The cluster's id.
        cluster: Uuid,
        /// Your record.
        record: NodeRecord,
    },
    /// Create those of these collections that do not exist. For the node that serves the system shard.
    #[serde(rename = "ensure")]
    CreateCollections {
        /// The collections of the asking node's configuration.
        collections: Vec<CollectionSpec>,
    },
    /// Was this replica removed from its group, for good? For the node that serves the group.
    #[serde(rename = "without")]
    IsRemoved {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// The records name a new replica of this group on my node, but the old one is still here: name the old one
    /// instead. For the node that serves the system shard.
    #[serde(rename = "keep")]
    KeepReplica {
        /// The group.
        group: GroupId,
        /// The replica that is here.
        replica: ReplicaId,
    },
    /// Whether my disk is nearly full. One-way.
    #[serde(rename = "room")]
    DiskSpace {
        /// It takes only what frees space.
        #[serde(rename = "short")]
        low: bool,
        /// Absent while my replicas take all that they are sent.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        behind: Option<Behind>,
    },
    /// The group may have lost changes that it had acknowledged: replace this incarnation of its collection by a new
    /// one. For the node that serves the system shard.
    #[serde(rename = "renew")]
    RenewIncarnation {
        /// The group.
        group: GroupId,
        /// The incarnation that the asking node knows.
        incarnation: String,
    },
    /// This replica is to serve its group from now on: name it first. For the node that serves the system shard.
    PreferReplica {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// A step of a consistency check, or of the rebuild of a replica.
    Consistency {
        /// The group.
        group: GroupId,
        /// The step.
        request: CheckRequest,
    },
    /// Which replicas do you run, and who votes in the groups that you serve?
    Replicas,
    /// What are the cluster's records now? Asked by a node that was removed, and gets no changes any more. For the node
    /// that serves the system shard.
    Records,
    /// I serve these groups in these terms. One-way.
    Serving {
        /// Groups with their terms.
        groups: Vec<(GroupId, u64)>,
        /// Whether I am ready. Earlier versions do not say so.
        #[serde(default)]
        ready: bool,
    },
    /// What is the last log entry of your replica of this group, and may entries be missing that it acknowledged?
    Log {
        /// The group.
        group: GroupId,
    },
}

/// The replicas of a node that are behind for lack of room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Behind {
    /// Their groups.
    pub(crate) groups: BTreeSet<GroupId>,
    /// The size of a snapshot that would fit.
    pub(crate) snapshot_bytes: u64,
}

/// The answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NodeReply {
    /// The answer to a hello.
    Hello(Hello),
    /// Done, and durable.
    Done,
    /// Not done.
    Refused(String),
    /// The answer to a step of a consistency check.
    Consistency(CheckReply),
    /// The log of a replica.
    Log(LogEnd),
    /// The replicas that a node runs, and the other clusters that it saw.
    Replicas {
        /// The replicas.
        replicas: Vec<ReplicaReport>,
        /// The clusters.
        met: Vec<OtherCluster>,
    },
    /// The cluster's records.
    Records(Box<ClusterMap>),
}

/// The end of a replica's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogEnd {
    /// Term and index of the last entry; `None` for an empty log.
    pub(crate) last: Option<(u64, u64)>,
    /// Entries that the replica acknowledged may be missing.
    pub(crate) incomplete: bool,
}

impl LogEnd {
    pub(crate) fn of(raft: &RaftShard<CoreRuntime>) -> Self {
        let last = raft.last_entry().map(|last| (last.term, last.index));
        LogEnd { last, incomplete: raft.is_incomplete() }
    }
}

/// A replica on the node that replies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaReport {
    /// Its group.
    pub(crate) group: GroupId,
    /// The replica.
    pub(crate) replica: ReplicaId,
    /// The voters of the group, if this replica leads it.
    pub(crate) votes: Option<Votes>,
}

/// Who a node is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// Its id.
    pub(crate) node: NodeId,
    /// Its configured name.
    pub(crate) name: String,
    /// Its configured zone.
    pub(crate) zone: String,
    /// Its cluster.
    pub(crate) cluster: Option<Uuid>,
    /// The node that asks was a member of this cluster, and is no longer.
    pub(crate) you_were_replaced: bool,
    /// It leads the cluster's records, and they name the node that asks. Earlier versions do not say so.
    #[serde(default)]
    pub(crate) you_are_member: bool,
    /// It belongs to no cluster, and its directory holds data of one. Earlier versions do not say so.
    #[serde(default)]
    pub(crate) holds_data: bool,
    /// It belongs to no cluster, has no data, and wants to become a member without a command.
    #[serde(default)]
    pub(crate) auto_join: bool,
    /// What it runs. Earlier versions do not say so.
    #[serde(default)]
    pub(crate) program: Program,
}

/// Another cluster with the same root, as a node saw it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OtherCluster {
    pub(crate) cluster: Uuid,
    /// Its nodes that were seen.
    pub(crate) nodes: BTreeSet<String>,
    /// How long ago it was seen last.
    pub(crate) seen_ms_ago: u64,
}

/// Encodes a message behind its family byte.
pub(crate) fn encode<T: Serialize>(message: &T) -> Bytes {
    let mut bytes = vec![FAMILY];
    serde_json::to_writer(&mut bytes, message).expect("messages are plain data: encoding them cannot fail");
    bytes.into()
}

/// Decodes a message of the family.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    match bytes.split_first() {
        Some((&FAMILY, json)) => serde_json::from_slice(json).ok(),
        _ => None,
    }
}

/// Sends a request to another node, and waits for the reply.
///
/// # Errors
/// In words: no reply, or why it refused.
pub(crate) async fn ask(links: &Links, peer: PeerId, request: &NodeRequest) -> Result<NodeReply, String> {
    let answer = links.request(peer, Class::Control, encode(request), REQUEST_TIMEOUT);
    let bytes = answer.await.map_err(|error| error.to_string())?;
    decode(&bytes).ok_or_else(|| "an answer that this build does not understand".to_owned())
}

async fn hello(links: &Links, peer: PeerId) -> Option<Hello> {
    match ask(links, peer, &NodeRequest::Hello).await {
        Ok(NodeReply::Hello(hello)) => Some(hello),
        Ok(other) => {
            tracing::warn!(%peer, ?other, "a peer did not introduce itself");
            None
        }
        Err(error) => {
            tracing::debug!(%peer, error, "a peer does not answer yet");
            None
        }
    }
}

/// Asks all connected nodes who they are; those that answer.
pub(crate) async fn hello_all(links: &Links) -> Vec<Hello> {
    let peers: Vec<PeerId> = links.peers().keys().copied().collect();
    let mut answers = Vec::with_capacity(peers.len());
    for peer in peers {
        answers.extend(hello(links, peer).await);
    }
    answers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_of_earlier_versions_stay() {
        let cluster = Uuid::nil();
        let words = [
            (NodeRequest::Bootstrap { cluster, members: Vec::new() }, r#"{"found":{"cluster":"#),
            (NodeRequest::DiskSpace { low: true, behind: None }, r#"{"room":{"short":true}}"#),
        ];
        for (message, json) in words {
            let text = serde_json::to_string(&message).unwrap();
            assert!(text.starts_with(json), "{text}");
        }
        let earlier = r#"{"hello":{"node":1,"name":"a","zone":"","cluster":null,"you_were_replaced":false}}"#;
        let Ok(NodeReply::Hello(hello)) = serde_json::from_str(earlier) else { panic!("{earlier}") };
        assert_eq!(hello.program, Program { version: String::new(), formats: 1 });
    }

    #[test]
    fn messages_survive_the_wire_and_garbage_does_not_pass() {
        let bootstrap = NodeRequest::Bootstrap { cluster: Uuid::from_u128(1), members: Vec::new() };
        assert_eq!(decode::<NodeRequest>(&encode(&bootstrap)), Some(bootstrap));
        for garbage in [&b""[..], b"\x02", b"\x02{}", b"\x01{\"hello\":1}", b"\x02\"hell\""] {
            assert_eq!(decode::<NodeRequest>(garbage), None);
        }
    }
}
