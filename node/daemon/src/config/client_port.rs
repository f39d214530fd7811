//! The keys of the `zenoh` section that [`ZenohOptions`] lacks.

use odgm_shard_protocol::quantity::Size;
use serde::{Deserialize, Serialize};

use super::{ZenohMode, ZenohOptions, secret};

/// How the client port treats its connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientPortOptions {
    /// What the node does when it has [lacked a majority](../operate/network.md#a-node-that-is-cut-off) for 5 s.
    pub without_majority: WithoutMajority,
    /// The memory for the messages that [slow clients](../operate/network.md#slow-clients) have yet to read. With `0`, it
    /// is an eighth of the memory limit, between 16 and 128 MiB.
    pub backlog_bytes: Size,
    /// Whether a node in `peer` mode without `access` [relays](../operate/network.md#the-relay) its `tcp/` connections. By
    /// default it does, unless it has neither other nodes nor `zenoh.connect`.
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
