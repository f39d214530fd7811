//! The configuration of a node: every key, its default, its unit and its effect.
//!
//! [`NodeConfig::load`] lays the YAML file, the environment and `--set` over the defaults and refuses
//! unknown keys, wrong types and impossible values before anything starts, each with its key, its
//! value, where it came from and what is allowed. What has passed is not checked again behind it.

use odgm_shard::cluster::CollectionSpec;
use odgm_shard::cluster::collection::{DEFAULT_PARTITIONS, EventsSpec, Replication};
use odgm_shard::cluster::limits::LimitsSpec;
pub use odgm_shard::replication::raft::ReadMode;
pub use odgm_storage::composite::{DataBackend, LogBackend, SnapshotBackend};
pub use odgm_storage::log::SyncPolicy;
pub use odgm_storage::snapshot::Compression;
use serde::{Deserialize, Serialize};

pub(crate) mod access;
mod check;
mod convert;
mod document;
mod error;
mod files;
mod layers;
mod memory;
mod provenance;
mod reload;
pub(crate) mod secret;
mod storage;

pub use access::{AccessOptions, Grant, Permission, UserOptions};
pub(crate) use document::Document;
pub use error::{ConfigError, ConfigErrors};
pub(crate) use files::certificate_time;
pub use layers::{Loaded, SetError, Setting};
pub use memory::MemoryLimit;
pub use odgm_shard::quantity::{Period, PeriodRange, Size};
pub(crate) use reload::ReloadedAccess;
pub use secret::Password;
pub use storage::{
    DataOptions, DataSync, LogOptions, RetainOptions, RetainStrategy, SnapshotOptions, StorageOptions,
};

/// Everything a node reads at its start. Defaults are for a process that may take 2 GiB or more: `odgm start` makes
/// the budgets fit into less.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeConfig {
    /// This node.
    pub node: NodeOptions,
    /// The cluster it belongs to.
    pub cluster: ClusterOptions,
    /// The clients' session.
    pub zenoh: ZenohOptions,
    /// Who may do what on the clients' port. Without this section whoever reaches the port may do everything; with it, only what
    /// a role allows. What changes in it counts without a restart.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "access::given")]
    pub access: Option<AccessOptions>,
    /// Probes, metrics, status.
    pub http: HttpOptions,
    /// The storage layers.
    pub storage: StorageOptions,
    /// Consensus.
    pub raft: RaftOptions,
    /// What a client may use up.
    pub limits: LimitOptions,
    /// Created when missing, at any start, unless somebody deleted them; a difference from what exists is reported, never
    /// applied. When none are given, one is created: `default`, with one replica.
    pub collections: Vec<CollectionSpec>,
}

impl Default for NodeConfig {
    fn default() -> Self {
        NodeConfig {
            node: NodeOptions::default(),
            cluster: ClusterOptions::default(),
            zenoh: ZenohOptions::default(),
            access: None,
            http: HttpOptions::default(),
            storage: StorageOptions::default(),
            raft: RaftOptions::default(),
            limits: LimitOptions::default(),
            collections: vec![default_collection()],
        }
    }
}

impl NodeConfig {
    /// The effective configuration as YAML.
    pub fn to_yaml(&self) -> String {
        serde_yaml::to_string(self).expect("the tree has only string keys and plain values")
    }
}

/// This node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeOptions {
    /// Its name, unique in the cluster: letters, digits, `.`, `_`, `-`. Default `odgm-0`.
    pub name: String,
    /// Where it keeps its data. Default `./odgm-data`.
    pub data_dir: std::path::PathBuf,
    /// Replicas of a shard are spread over zones; empty is none.
    pub zone: String,
    /// What tells an installation of this node from an earlier one on the same data, such as the uid of its pod; empty is
    /// none. With `cluster.auto_join`, a node that was removed and comes back in another installation joins as a new one.
    pub installation: String,
}

impl Default for NodeOptions {
    fn default() -> Self {
        NodeOptions {
            name: "odgm-0".into(),
            data_dir: "./odgm-data".into(),
            zone: String::new(),
            installation: String::new(),
        }
    }
}

/// The cluster a node belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterOptions {
    /// Its name; nodes of another name are not talked to. Default `odgm`.
    pub name: String,
    /// What every key begins with. Default `odgm`.
    pub root: String,
    /// Where the other nodes reach this one. Default `tcp/127.0.0.1:7448`.
    pub listen: Vec<String>,
    /// The other nodes' cluster endpoints. `{ordinal}` in one stands for the numbers of all nodes whose names end in a lower
    /// number than this node's.
    pub peers: Vec<String>,
    /// How many nodes the cluster begins with. Default 1.
    pub expected_nodes: u32,
    /// The one node that bootstraps the cluster, once, when all expected nodes answer and none has data.
    /// Default `odgm-0`; a node that is alone and was given none bootstraps its own.
    pub bootstrap: String,
    /// Whether this node becomes a member by itself, when it has no data and finds a cluster. Default `false`: it waits for
    /// `odgm node undrain` or `replace`. A node with the name of a member always waits.
    pub auto_join: bool,
    /// A file with the secret that all nodes share; empty is none. While the secret changes, the file has the
    /// old one and the new one.
    pub secret_file: String,
    /// How often the replicas of each Raft shard are compared in the background; `0s` is never. Default 6 h.
    pub check_interval: Period,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        ClusterOptions {
            name: "odgm".into(),
            root: "odgm".into(),
            listen: vec!["tcp/127.0.0.1:7448".into()],
            peers: Vec::new(),
            expected_nodes: 1,
            bootstrap: "odgm-0".into(),
            auto_join: false,
            secret_file: String::new(),
            check_interval: Period::from_secs(6 * 3600),
        }
    }
}

/// The clients' session.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ZenohOptions {
    /// zenoh's mode of the session. Default `peer`.
    pub mode: ZenohMode,
    /// Where clients reach this node. Default `tcp/127.0.0.1:7447`.
    pub listen: Vec<String>,
    /// The other nodes' client endpoints, or routers. `{ordinal}` as in `cluster.peers`.
    pub connect: Vec<String>,
    /// zenoh's own keys, laid over the rest.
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
    /// Talks to every other peer directly.
    Peer,
    /// Talks through one router or peer.
    Client,
    /// Relays for others.
    Router,
}

/// The HTTP port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HttpOptions {
    /// `host:port`. Default `127.0.0.1:8090`.
    pub listen: String,
    /// A file with the token that callers on other machines show for all but the probes, as `Authorization: Bearer TOKEN`;
    /// empty is none.
    pub token_file: String,
}

impl Default for HttpOptions {
    fn default() -> Self {
        HttpOptions { listen: "127.0.0.1:8090".into(), token_file: String::new() }
    }
}

/// Consensus.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RaftOptions {
    /// A leader's heartbeat. Default 100 ms.
    pub heartbeat: Period,
    /// A follower that hears nothing for a time out of this range stands for election. Default
    /// `400ms..600ms`.
    pub election: PeriodRange,
    /// How a leader confirms linearizable reads. Default `lease`.
    pub reads: ReadMode,
}

impl Default for RaftOptions {
    fn default() -> Self {
        RaftOptions {
            heartbeat: Period::from_millis(100),
            election: PeriodRange::from_millis(400, 600),
            reads: ReadMode::default(),
        }
    }
}

/// What a client may use up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LimitOptions {
    /// The largest value, at most 8 MiB. Default 8 MiB.
    pub value_bytes: Size,
    /// What a node takes in at once, at least `value_bytes`. Default 64 MiB.
    pub inflight_bytes: Size,
    /// How long answers are remembered by request id. Default 60 s.
    pub rid_window: Period,
    /// Replicas that a node holds at most. Default 4,096, or one for each 2 MiB of memory, and not below 256.
    pub replicas_per_node: u32,
}

impl Default for LimitOptions {
    fn default() -> Self {
        LimitOptions {
            value_bytes: Size::mib(8),
            inflight_bytes: Size::mib(64),
            rid_window: Period::from_secs(60),
            replicas_per_node: 4_096,
        }
    }
}

/// What a node without any configuration serves.
fn default_collection() -> CollectionSpec {
    CollectionSpec {
        name: "default".into(),
        partitions: DEFAULT_PARTITIONS,
        replicas: Some(1),
        replication: Replication::Raft,
        events: EventsSpec::default(),
        indexes: Vec::new(),
        tombstones: None,
        limits: LimitsSpec::default(),
    }
}
