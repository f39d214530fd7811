//! The `zenoh` section of the configuration.

use odgm_shard_protocol::quantity::Size;
use serde::{Deserialize, Serialize};

use super::secret;

/// The client session.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ZenohOptions {
    /// The zenoh mode of the session. Default `peer`.
    pub mode: ZenohMode,
    /// The endpoints on which this node listens for clients. Default `tcp/127.0.0.1:7447`.
    #[serde(serialize_with = "secret::endpoints_without_secrets")]
    pub listen: Vec<String>,
    /// The other nodes' client endpoints, or routers. `{ordinal}` as in `cluster.peers`. If empty, the default,
    /// the node learns the other nodes' endpoints over the cluster port.
    #[serde(serialize_with = "secret::endpoints_without_secrets")]
    pub connect: Vec<String>,
    /// Native zenoh settings, which override the others. Keys are nested maps or paths such as
    /// `transport/link/tls/enable_mtls`.
    #[serde(serialize_with = "secret::without_secrets")]
    pub config: serde_json::Map<String, serde_json::Value>,
}

impl Default for ZenohOptions {
    fn default() -> Self {
        ZenohOptions {
            mode: ZenohMode::Peer,
            listen: vec!["tcp/127.0.0.1:7447".into()],
            connect: Vec::new(),
            config: serde_json::Map::new(),
        }
    }
}

/// zenoh's modes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ZenohMode {
    /// Connects to every other peer directly.
    Peer,
    /// Connects through one router or peer.
    Client,
    /// Relays messages for other sessions.
    Router,
}

/// How the client port treats its connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientPortOptions {
    /// What the node does when it has [lacked a majority](../operate/network.md#a-node-that-is-cut-off) for 5 s.
    pub without_majority: WithoutMajority,
    /// The memory for the messages that [slow clients](../operate/network.md#slow-clients) have yet to read. With `0`, it
    /// is an eighth of the memory limit, between 16 and 128 MiB.
    pub backlog_bytes: Size,
    /// Whether a node in `peer` mode without `access` [relays](../operate/network.md#the-relay) its `tcp/` connections. The
    /// default depends on its neighbors, listeners and open file limit.
    pub relay_tcp: Option<bool>,
}

impl Default for ClientPortOptions {
    fn default() -> Self {
        ClientPortOptions {
            without_majority: WithoutMajority::Serve,
            backlog_bytes: Size(0),
            relay_tcp: None,
        }
    }
}

/// What a node without a majority does with its clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum WithoutMajority {
    /// Keeps its clients, for local reads and `mst` collections.
    Serve,
    /// Becomes unready, and turns its clients away.
    Close,
}

/// The `zenoh` section as it is written.
#[derive(Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename = "ZenohOptions")]
pub(super) struct ZenohSection {
    mode: ZenohMode,
    #[serde(serialize_with = "secret::endpoints_without_secrets")]
    listen: Vec<String>,
    #[serde(serialize_with = "secret::endpoints_without_secrets")]
    connect: Vec<String>,
    #[serde(serialize_with = "secret::without_secrets")]
    config: serde_json::Map<String, serde_json::Value>,
    without_majority: WithoutMajority,
    backlog_bytes: Size,
    relay_tcp: Option<bool>,
}

impl Default for ZenohSection {
    fn default() -> Self {
        ZenohSection::of(ZenohOptions::default(), ClientPortOptions::default())
    }
}

impl ZenohSection {
    pub(super) fn of(session: ZenohOptions, port: ClientPortOptions) -> Self {
        let ZenohOptions { mode, listen, connect, config } = session;
        let ClientPortOptions { without_majority, backlog_bytes, relay_tcp } = port;
        ZenohSection { mode, listen, connect, config, without_majority, backlog_bytes, relay_tcp }
    }

    pub(super) fn into_parts(self) -> (ZenohOptions, ClientPortOptions) {
        let ZenohSection { mode, listen, connect, config, without_majority, backlog_bytes, relay_tcp } = self;
        (
            ZenohOptions { mode, listen, connect, config },
            ClientPortOptions { without_majority, backlog_bytes, relay_tcp },
        )
    }
}
