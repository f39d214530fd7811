//! The configuration of a node: every key, its default, its unit and its effect.
//!
//! [`Configuration::load`] applies the YAML file, the environment and `--set` on top of the defaults. It rejects
//! unknown keys, wrong types and invalid values before anything starts, reporting the key, its value, its
//! source and the allowed values. A validated configuration is not checked again.

use std::collections::BTreeMap;

pub(crate) use convert::ORDINAL;
use odgm_shard_server::cluster::CollectionSpec;
use odgm_shard_server::cluster::capture::CaptureSpec;
use odgm_shard_server::cluster::collection::{DEFAULT_PARTITIONS, EventsSpec, Replication};
use odgm_shard_server::cluster::description::CollectionDefinition;
use odgm_shard_server::cluster::limits::LimitsSpec;
pub use odgm_shard_server::replication::raft::ReadMode;
pub use odgm_storage::composite::{DataBackend, LogBackend, SnapshotBackend};
pub use odgm_storage::log::SyncPolicy;
pub use odgm_storage::snapshot::Compression;
use serde::{Deserialize, Serialize};

use self::client_port::ZenohSection;
use self::storage::StorageSection;

pub(crate) mod access;
mod check;
mod client_port;
mod convert;
mod document;
mod endpoints;
mod error;
mod files;
mod fixed_roles;
mod http;
mod layer;
mod layers;
mod memory;
mod mirror;
mod placeholders;
mod ports;
mod provenance;
mod released;
mod reload;
pub(crate) mod remote;
pub(crate) mod secret;
mod slips;
mod storage;
mod stored_files;
mod sync;
mod unusable_ports;

pub(crate) use access::AccessSection;
pub use access::{AccessOptions, Grant, Permission, UserOptions};
pub use client_port::{ClientPortOptions, WithoutMajority, ZenohMode, ZenohOptions};
pub use document::Document;
pub use error::{ConfigError, ConfigErrors};
pub(crate) use files::certificate_time;
pub use fixed_roles::FixedRoles;
pub(crate) use http::SPARE_CONNECTIONS;
pub use http::{HttpLimits, HttpSection};
pub use layers::{LoadedConfiguration, SetError, Setting};
pub use memory::MemoryLimit;
pub use mirror::MirrorOptions;
pub use odgm_shard_protocol::object::Partitioner;
pub use odgm_shard_protocol::quantity::{Period, PeriodRange, Size};
pub use odgm_shard_server::cluster::description::Storage;
pub(crate) use ports::DataAccess;
pub use released::{ClusterOptions, HttpOptions, Loaded, NodeConfig};
pub use reload::ReloadedAccess;
pub use secret::Password;
pub use storage::{
    DataOptions, DataSync, LogOptions, RetainOptions, RetainStrategy, Salvage, SnapshotOptions,
    StorageOptions,
};
pub use stored_files::FilesSection;
pub use sync::{SYNC_STATE, SyncDirection, SyncOptions, SyncSide, id_prefix};

/// Everything that a node reads at startup. The defaults assume at least 2 GiB of memory; `odgm start` scales
/// the budgets down to fit less.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "Written", into = "Written")]
#[non_exhaustive]
pub struct Configuration {
    /// This node.
    pub node: NodeOptions,
    /// The cluster that the node belongs to.
    pub cluster: ClusterSection,
    /// The client session.
    pub zenoh: ZenohOptions,
    /// Access control on the client port. Without this section, anyone who can reach the port has full
    /// access; with it, only what a role allows. Changes take effect without a restart.
    pub access: Option<AccessOptions>,
    /// Probes, metrics, status, the console, and access to the data.
    pub http: HttpSection,
    /// The storage layers.
    pub storage: StorageOptions,
    /// Consensus.
    pub raft: RaftOptions,
    /// Limits on the resources that clients may use.
    pub limits: LimitOptions,
    /// The cleanup of [stored files](../build/files.md#cleanup).
    pub files: FilesSection,
    /// Collections to create if they are missing, unless they were explicitly deleted. Later edits of the file are
    /// [applied](../operate/collections.md) to them. Defaults to a single collection, `default`.
    pub collections: Vec<CollectionSpec>,
    /// Objects that the node keeps equal with another cluster, as `odgm sync` does.
    pub sync: Vec<SyncOptions>,
    /// Collections that the node copies to another cluster, as `odgm mirror` does.
    pub mirror: Vec<MirrorOptions>,
    /// The captures of those collections, by name. In YAML, they are the `capture` of each collection.
    pub captures: BTreeMap<String, Vec<CaptureSpec>>,
    /// The `storage` of those collections by name, unless it is the default.
    pub collection_storage: BTreeMap<String, Storage>,
    /// The `partition_by` of those collections by name, unless it is the default.
    pub partition_by: BTreeMap<String, Partitioner>,
    /// Who [salvages](../operate/salvage.md) the only replica of a partition after damage. Default `manual`.
    pub salvage: Salvage,
    /// The memory that all collections with `storage: memory` share on this node, including their history. With `0`, it
    /// is [derived from the memory limit](../operate/sizing.md#collections-in-memory).
    pub memory_bytes: Size,
    /// The endpoints that need no login. They require `access`, and are written inside it in YAML.
    pub fixed_roles: FixedRoles,
    /// How the client port treats its connections. In YAML, these keys are written inside `zenoh`.
    pub client_port: ClientPortOptions,
}

impl Default for Configuration {
    fn default() -> Self {
        Configuration {
            node: NodeOptions::default(),
            cluster: ClusterSection::default(),
            zenoh: ZenohOptions::default(),
            access: None,
            http: HttpSection::default(),
            storage: StorageOptions::default(),
            raft: RaftOptions::default(),
            limits: LimitOptions::default(),
            files: FilesSection::default(),
            collections: vec![default_collection()],
            sync: Vec::new(),
            mirror: Vec::new(),
            captures: BTreeMap::new(),
            collection_storage: BTreeMap::new(),
            partition_by: BTreeMap::new(),
            salvage: Salvage::Manual,
            memory_bytes: Size(0),
            fixed_roles: FixedRoles::default(),
            client_port: ClientPortOptions::default(),
        }
    }
}

impl Configuration {
    /// Returns the effective configuration as YAML.
    pub fn to_yaml(&self) -> String {
        yaml_serde::to_string(self).expect("the tree has only string keys and plain values")
    }

    /// Returns a configured collection with its captures.
    pub(crate) fn description(&self, spec: &CollectionSpec) -> CollectionDefinition {
        let mut definition = CollectionDefinition::from(spec.clone());
        definition.capture = self.captures.get(&spec.name).cloned().unwrap_or_default();
        definition.storage = self.collection_storage.get(&spec.name).copied().unwrap_or_default();
        definition.partition_by = self.partition_by.get(&spec.name).copied().unwrap_or_default();
        definition
    }

    /// Returns all configured collections with their captures.
    pub(crate) fn descriptions(&self) -> Vec<CollectionDefinition> {
        self.collections.iter().map(|spec| self.description(spec)).collect()
    }

    /// Takes everything that the section `collections` of another configuration says.
    pub(crate) fn adopt_collections(&mut self, other: &Configuration) {
        self.collections.clone_from(&other.collections);
        self.captures.clone_from(&other.captures);
        self.collection_storage.clone_from(&other.collection_storage);
        self.partition_by.clone_from(&other.partition_by);
    }

    /// Returns the invalid keys of the syncs and the mirrors, with their problems.
    pub(crate) fn problems_of_copies(&self) -> Vec<(String, String)> {
        let syncs = self
            .sync
            .iter()
            .enumerate()
            .map(|(n, sync)| ("sync", n, sync.problems(&self.sync[..n], &self.collections)));
        let mirrors = self
            .mirror
            .iter()
            .enumerate()
            .map(|(n, mirror)| ("mirror", n, mirror.problems(&self.mirror[..n], &self.sync)));
        let named = syncs.chain(mirrors).flat_map(|(section, n, problems)| {
            problems
                .into_iter()
                .filter_map(move |(key, problem)| Some((format!("{section}.{n}.{key}"), problem?)))
        });
        named.collect()
    }
}

/// A [`Configuration`] as it is written, with the captures inside their collections.
#[derive(Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename = "Configuration")]
struct Written {
    node: NodeOptions,
    cluster: ClusterSection,
    zenoh: ZenohSection,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "access::given")]
    access: Option<AccessSection>,
    http: HttpSection,
    storage: StorageSection,
    raft: RaftOptions,
    limits: LimitOptions,
    files: FilesSection,
    collections: Vec<CollectionDefinition>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    sync: Vec<SyncOptions>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    mirror: Vec<MirrorOptions>,
}

impl Default for Written {
    fn default() -> Self {
        Configuration::default().into()
    }
}

impl From<Configuration> for Written {
    fn from(config: Configuration) -> Self {
        let collections = config.descriptions();
        let access = config.access_section();
        let Configuration {
            node,
            cluster,
            zenoh,
            access: _,
            fixed_roles: _,
            http,
            storage,
            raft,
            limits,
            files,
            collections: _,
            sync,
            mirror,
            captures: _,
            collection_storage: _,
            partition_by: _,
            salvage,
            memory_bytes,
            client_port,
        } = config;
        let zenoh = ZenohSection::of(zenoh, client_port);
        let storage = StorageSection::of(storage, salvage, memory_bytes);
        Written {
            node,
            cluster,
            zenoh,
            access,
            http,
            storage,
            raft,
            limits,
            files,
            collections,
            sync,
            mirror,
        }
    }
}

impl From<Written> for Configuration {
    fn from(written: Written) -> Self {
        let Written {
            node,
            cluster,
            zenoh,
            access,
            http,
            storage,
            raft,
            limits,
            files,
            collections,
            sync,
            mirror,
        } = written;
        let (zenoh, client_port) = zenoh.into_parts();
        let (storage, salvage, memory_bytes) = storage.into_parts();
        let (access, fixed_roles) = access.map(AccessSection::into_parts).unzip();
        let capturing = collections.iter().filter(|it| !it.capture.is_empty());
        let captures = capturing.map(|it| (it.spec.name.clone(), it.capture.clone())).collect();
        let chosen = collections.iter().filter(|it| !it.storage.is_default());
        let collection_storage = chosen.map(|it| (it.spec.name.clone(), it.storage)).collect();
        let grouped = collections.iter().filter(|it| !it.partition_by.is_default());
        let partition_by = grouped.map(|it| (it.spec.name.clone(), it.partition_by)).collect();
        let collections = collections.into_iter().map(|it| it.spec).collect();
        Configuration {
            node,
            cluster,
            zenoh,
            access,
            http,
            storage,
            raft,
            limits,
            files,
            collections,
            sync,
            mirror,
            captures,
            collection_storage,
            partition_by,
            salvage,
            memory_bytes,
            fixed_roles: fixed_roles.unwrap_or_default(),
            client_port,
        }
    }
}

/// This node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeOptions {
    /// The node name, unique in the cluster: letters, digits, `.`, `_`, `-`. Default `odgm-0`.
    pub name: String,
    /// The data directory. Default `./odgm-data`.
    pub data_dir: std::path::PathBuf,
    /// The zone of the node, or empty for none. The replicas of a shard are spread over zones.
    pub zone: String,
    /// An identifier that distinguishes this installation of the node from an earlier one on the same data,
    /// such as the uid of its pod, or empty for none. With `cluster.auto_join`, a removed node that returns
    /// in another installation joins as a new node.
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
#[non_exhaustive]
pub struct ClusterSection {
    /// The cluster name. Nodes with a different cluster name are ignored. Default `odgm`.
    pub name: String,
    /// The prefix of every key. Default `odgm`.
    pub root: String,
    /// The endpoints on which this node listens for other nodes. Default `tcp/127.0.0.1:7448`.
    pub listen: Vec<String>,
    /// The cluster endpoints of the other nodes. `{ordinal}` expands to every number lower than the one at
    /// the end of this node's name.
    pub peers: Vec<String>,
    /// The initial number of nodes in the cluster. Default 1.
    pub expected_nodes: u32,
    /// The node that bootstraps the cluster, once, when all expected nodes respond and none has data. Default
    /// `odgm-0`; a standalone node without this setting bootstraps its own cluster.
    pub bootstrap: String,
    /// Whether this node joins automatically when it has no data and finds a cluster. Default `false`: it
    /// waits for `odgm node undrain` or `replace`. A node with the name of a member always waits.
    pub auto_join: bool,
    /// A file with the secret that all nodes share, or empty for none. During a rotation, the file contains
    /// both the old and the new secret.
    pub secret_file: String,
    /// Interval between background comparisons of the replicas of each Raft shard; `0s` disables them.
    /// Default 6 h.
    pub check_interval: Period,
    /// When the cluster switches to the formats of a new version, after which it cannot be rolled back. The
    /// variable `ODGM_UPGRADE` sets this key too, and earlier versions ignore it. Default `automatic`.
    pub upgrade: Upgrade,
}

/// When an upgrade is finalized.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Upgrade {
    /// As soon as all nodes run the new version.
    Automatic,
    /// When an operator runs `odgm cluster finalize`.
    Manual,
}

impl Default for ClusterSection {
    fn default() -> Self {
        ClusterSection {
            name: "odgm".into(),
            root: "odgm".into(),
            listen: vec!["tcp/127.0.0.1:7448".into()],
            peers: Vec::new(),
            expected_nodes: 1,
            bootstrap: "odgm-0".into(),
            auto_join: false,
            secret_file: String::new(),
            check_interval: Period::from_secs(6 * 3600),
            upgrade: Upgrade::Automatic,
        }
    }
}

/// Consensus.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RaftOptions {
    /// The interval of the heartbeats that a node sends to each other node, for all partitions that it leads. Default 100 ms.
    pub heartbeat: Period,
    /// The range of the election timeout, after which a follower that has not heard from a leader starts an
    /// election. Default `400ms..600ms`.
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

/// Limits on the resources that clients may use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LimitOptions {
    /// The maximum size of a value, at most 8 MiB. Default 8 MiB.
    pub value_bytes: Size,
    /// The maximum total size of the requests in flight on a node, at least `value_bytes`. Default 64 MiB.
    pub inflight_bytes: Size,
    /// How long replies are remembered by request id. Default 60 s.
    pub rid_window: Period,
    /// The duration from which a request is kept for `odgm node slow`. Default 100 ms.
    pub slow_request: Period,
    /// The maximum number of replicas on a node. Default 4,096, or one per 2 MiB of memory, but at least 256.
    pub replicas_per_node: u32,
}

impl Default for LimitOptions {
    fn default() -> Self {
        LimitOptions {
            value_bytes: Size::mib(8),
            inflight_bytes: Size::mib(64),
            rid_window: Period::from_secs(60),
            slow_request: Period::from_millis(100),
            replicas_per_node: 4_096,
        }
    }
}

/// Returns the collection that an unconfigured node serves.
fn default_collection() -> CollectionSpec {
    CollectionSpec {
        name: "default".into(),
        partitions: DEFAULT_PARTITIONS,
        replicas: None,
        replication: Replication::Raft,
        events: EventsSpec::default(),
        indexes: Vec::new(),
        tombstones: None,
        limits: LimitsSpec::default(),
    }
}
