//! Messages between nodes outside of shard replication: identity, membership and reports.
//!
//! A message is one byte that distinguishes it from shard messages, followed by JSON. These messages are
//! infrequent, and should be readable in a trace.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use odgm_shard_protocol::object::{CollectionName, GroupId, NodeId, ObjectKey, ReplicaId};
use odgm_shard_server::cluster::description::CollectionDefinition;
use odgm_shard_server::cluster::program::Program;
use odgm_shard_server::cluster::votes::Votes;
use odgm_shard_server::cluster::{ClusterMap, NodeRecord};
use odgm_shard_server::liveness::{decode, encode};
use odgm_transport::link::{Class, Links, PeerId, Rpc, RpcError};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::directory::losses::Loss;
use crate::peers::check::{CheckReply, CheckRequest};
use crate::reports::applications::Applications;
use crate::reports::clients::NodeClients;
use crate::reports::report::NodeReport;

/// Timeout for a node's reply.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an overview waits for the report of another node.
const REPORT_TIMEOUT: Duration = Duration::from_millis(900);

/// A request from one node to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NodeRequest {
    /// Requests the receiver's identity and cluster.
    Hello,
    /// Makes the receiver an initial member of a new cluster. Idempotent.
    #[serde(rename = "found")]
    Bootstrap {
        /// The cluster's id.
        cluster: Uuid,
        /// All initial members.
        members: Vec<NodeRecord>,
    },
    /// Makes the receiver a new member of this cluster. Idempotent.
    #[serde(rename = "adopt")]
    Join {
        /// The cluster's id.
        cluster: Uuid,
        /// The receiver's record.
        record: NodeRecord,
    },
    /// Creates the listed collections that do not exist. Sent to the node that serves the system shard.
    #[serde(rename = "ensure")]
    CreateCollections {
        /// The collections in the sender's configuration.
        collections: Vec<CollectionDefinition>,
    },
    /// Applies a description from the sender's configuration. Sent to the node that serves the system shard.
    ApplyCollection { collection: Box<CollectionDefinition> },
    /// Asks whether this replica was permanently removed from its group. Sent to the node that serves the
    /// group.
    #[serde(rename = "without")]
    IsRemoved {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// The records assign a new replica of this group to the sender, which still has the old one. Requests
    /// that the records list the old replica instead. Sent to the node that serves the system shard.
    #[serde(rename = "keep")]
    KeepReplica {
        /// The group.
        group: GroupId,
        /// The sender's existing replica.
        replica: ReplicaId,
    },
    /// Replaces this incarnation of the group's collection with a new one, because the group may have lost
    /// acknowledged changes. Sent to the node that serves the system shard.
    #[serde(rename = "renew")]
    RenewIncarnation {
        /// The group.
        group: GroupId,
        /// The incarnation known to the sender.
        incarnation: String,
    },
    /// Lists this replica first, so that it serves its group from now on. Sent to the node that serves the
    /// system shard.
    PreferReplica {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// Confirms that the sender has no replica of these collections outside their placement. Sent to the node that
    /// serves the system shard.
    Released {
        /// The collections.
        collections: Vec<CollectionName>,
        /// The revision of the sender's records.
        revision: u64,
    },
    /// Has the receiver's replica report captured keys of unknown order, because the sender's has ended. Earlier versions
    /// do not support it.
    AdoptUnordered {
        /// The group.
        group: GroupId,
        /// The keys.
        keys: Vec<ObjectKey>,
    },
    /// Has the receiver store the captured samples that it delays, because the sender is about to stop. Earlier versions
    /// do not support it.
    StoreDelayedSamples,
    /// A step of a consistency check.
    Consistency {
        /// The group.
        group: GroupId,
        /// The step.
        request: CheckRequest,
    },
    /// Requests the zenoh id of the receiver's cluster session. Only 0.3.0 sends this.
    Session,
    /// Requests the receiver's part of an overview.
    Report {
        /// The number of intervals of traffic to include.
        intervals: usize,
    },
    /// Requests the receiver's locks, queues, slow requests and events. Earlier versions do not support it.
    Applications,
    /// Requests the receiver's clients. Earlier versions do not support it.
    Clients,
    /// Requests what the receiver's salvages have lost. Earlier versions do not support it.
    Losses {
        /// Whether the receiver also dismisses them.
        dismiss: bool,
    },
    /// Requests the receiver's running replicas, and the voters of the groups that it serves.
    Replicas,
    /// Requests the endpoint at which the receiver serves clients.
    ClientEndpoint {
        /// The sender's own, if it is known.
        own: Option<String>,
    },
    /// Requests the current cluster records. Sent to the node that serves the system shard by a removed node,
    /// which no longer receives changes.
    Records,
}

/// The reply to a node request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NodeReply {
    /// The reply to a hello.
    Hello(Hello),
    /// The request succeeded and is durable.
    Done,
    /// The request was rejected.
    Refused(String),
    /// The reply to a step of a consistency check.
    Consistency(CheckReply),
    /// The reply to `Report`.
    Report(Box<NodeReport>),
    /// The reply to `Applications`.
    Applications(Box<Applications>),
    /// The reply to `Clients`.
    Clients(NodeClients),
    /// The reply to `Losses`.
    Losses(Vec<Loss>),
    /// The replicas that a node runs, and the other clusters that it has seen.
    Replicas {
        /// The replicas.
        replicas: Vec<ReplicaReport>,
        /// The clusters.
        met: Vec<OtherCluster>,
        /// The cluster format that the replicas use, once the node has read its records. Earlier versions omit this
        /// field.
        #[serde(default)]
        formats: Option<u32>,
    },
    /// The cluster's records.
    Records(Box<ClusterMap>),
    /// The endpoint at which a node serves clients.
    ClientEndpoint(String),
    /// The reply to `Session`.
    Session(String),
}

/// A replica on the replying node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaReport {
    /// The group.
    pub(crate) group: GroupId,
    /// The replica.
    pub(crate) replica: ReplicaId,
    /// The voters of the group, if this replica is the leader.
    pub(crate) votes: Option<Votes>,
}

/// A node's description of itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The node id.
    pub(crate) node: NodeId,
    /// The configured name.
    pub(crate) name: String,
    /// The configured zone.
    pub(crate) zone: String,
    /// The cluster that the node belongs to.
    pub(crate) cluster: Option<Uuid>,
    /// Whether the requesting node was removed from this cluster.
    pub(crate) you_were_replaced: bool,
    /// Whether the node is the leader of the system shard and the records list the requesting node. Earlier
    /// versions omit this field.
    #[serde(default)]
    pub(crate) you_are_member: bool,
    /// Whether the node belongs to no cluster but its directory holds data of one. Earlier versions omit this
    /// field.
    #[serde(default)]
    pub(crate) holds_data: bool,
    /// Whether the node belongs to no cluster, has no data, and wants to join automatically.
    #[serde(default)]
    pub(crate) auto_join: bool,
    /// The program that the node runs. Earlier versions omit this field.
    #[serde(default)]
    pub(crate) program: Program,
}

/// Another cluster with the same root, as seen by a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OtherCluster {
    pub(crate) cluster: Uuid,
    /// The nodes of that cluster that were seen.
    pub(crate) nodes: BTreeSet<String>,
    /// Time since the cluster was last seen.
    pub(crate) seen_ms_ago: u64,
}

impl Rpc for NodeRequest {
    type Reply = NodeReply;

    fn encode(&self) -> Bytes {
        encode(self)
    }

    fn decode_reply(response: &[u8]) -> Result<NodeReply, RpcError> {
        decode::<NodeReply>(response).ok_or(RpcError::Malformed)?.accepted()
    }

    fn delivery(&self, _: usize) -> (Class, Duration) {
        match self {
            NodeRequest::Report { .. } | NodeRequest::Applications | NodeRequest::Clients => {
                (Class::Log, REPORT_TIMEOUT)
            }
            NodeRequest::Losses { .. } | NodeRequest::AdoptUnordered { .. } => (Class::Log, REQUEST_TIMEOUT),
            _ => (Class::Control, REQUEST_TIMEOUT),
        }
    }
}

impl NodeReply {
    /// Turns a refusal into an error.
    pub(crate) fn accepted(self) -> Result<Self, RpcError> {
        match self {
            NodeReply::Refused(reason) => Err(RpcError::Rejected(reason)),
            reply => Ok(reply),
        }
    }
}

async fn hello(links: &Links, peer: PeerId) -> Option<Hello> {
    match links.ask(peer, &NodeRequest::Hello).await {
        Ok(NodeReply::Hello(hello)) => Some(hello),
        Ok(other) => {
            tracing::warn!(%peer, ?other, "unexpected reply to a hello request");
            None
        }
        Err(error) => {
            tracing::debug!(%peer, %error, "peer is not responding yet");
            None
        }
    }
}

/// Sends a hello to all connected nodes and returns the replies.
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
    fn wire_names_of_earlier_versions_are_unchanged() {
        let bootstrap = NodeRequest::Bootstrap { cluster: Uuid::nil(), members: Vec::new() };
        assert!(encode(&bootstrap).starts_with(b"\x02{\"found\":{\"cluster\":"));
        let earlier = r#"{"hello":{"node":1,"name":"a","zone":"","cluster":null,"you_were_replaced":false}}"#;
        let Ok(NodeReply::Hello(hello)) = serde_json::from_str(earlier) else { panic!("{earlier}") };
        assert_eq!(hello.program, Program::default());
    }

    #[test]
    fn messages_round_trip_and_garbage_is_rejected() {
        let bootstrap = NodeRequest::Bootstrap { cluster: Uuid::from_u128(1), members: Vec::new() };
        assert_eq!(decode::<NodeRequest>(&encode(&bootstrap)), Some(bootstrap));
        for garbage in [&b""[..], b"\x02", b"\x02{}", b"\x01{\"hello\":1}", b"\x02\"hell\""] {
            assert_eq!(decode::<NodeRequest>(garbage), None);
        }
    }
}
