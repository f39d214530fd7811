//! The `storage` section of the configuration.

use odgm_shard_protocol::quantity::{Period, Size};
use odgm_storage::composite::{DataBackend, LogBackend, SnapshotBackend};
use odgm_storage::log::SyncPolicy;
use odgm_storage::snapshot::Compression;
use serde::{Deserialize, Serialize};

/// The storage layers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StorageOptions {
    /// The consensus log.
    pub log: LogOptions,
    /// Snapshots.
    pub snapshot: SnapshotOptions,
    /// Objects.
    pub data: DataOptions,
    /// Interval between health checks of the layers. Default 10 s.
    pub health_interval: Period,
}

impl Default for StorageOptions {
    fn default() -> Self {
        StorageOptions {
            log: LogOptions::default(),
            snapshot: SnapshotOptions::default(),
            data: DataOptions::default(),
            health_interval: Period::from_secs(10),
        }
    }
}

/// The `storage` section as it is written: [`StorageOptions`], and the keys that a `NodeConfig` lacks.
#[derive(Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename = "StorageOptions")]
pub(super) struct StorageSection {
    log: LogOptions,
    snapshot: SnapshotOptions,
    data: DataOptions,
    health_interval: Period,
    salvage: Salvage,
    memory_bytes: Size,
}

impl Default for StorageSection {
    fn default() -> Self {
        StorageSection::of(StorageOptions::default(), Salvage::Manual, Size(0))
    }
}

impl StorageSection {
    pub(super) fn of(layers: StorageOptions, salvage: Salvage, memory_bytes: Size) -> Self {
        let StorageOptions { log, snapshot, data, health_interval } = layers;
        StorageSection { log, snapshot, data, health_interval, salvage, memory_bytes }
    }

    pub(super) fn into_parts(self) -> (StorageOptions, Salvage, Size) {
        let StorageSection { log, snapshot, data, health_interval, salvage, memory_bytes } = self;
        (StorageOptions { log, snapshot, data, health_interval }, salvage, memory_bytes)
    }
}

/// Who salvages the only replica of a partition after damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Salvage {
    /// An operator runs `odgm doctor --repair`.
    Manual,
    /// The node does so itself, and restarts for it.
    Auto,
}

/// The consensus log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LogOptions {
    /// Log backend. Default `append_log`. With `memory_log`, the node starts as a new node every time.
    pub backend: LogBackend,
    /// When an append is durable. Default `batch`.
    pub sync: SyncPolicy,
    /// Size to which segment files grow with the log, 1 MiB to 1 GiB. Default 64 MiB.
    pub segment_bytes: Size,
    /// Maximum number of entries that `memory_log` keeps per shard, at least 1000. Default 100000.
    pub max_entries: u64,
    /// Size of the cache of recent entries for followers, shared by all shards; at least 1 MiB. Default 64
    /// MiB.
    pub cache_bytes: Size,
}

impl Default for LogOptions {
    fn default() -> Self {
        LogOptions {
            backend: LogBackend::AppendLog,
            sync: SyncPolicy::Batch,
            segment_bytes: Size::mib(64),
            max_entries: 100_000,
            cache_bytes: Size::mib(64),
        }
    }
}

/// Snapshots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SnapshotOptions {
    /// Snapshot backend. Default `compressed_file`.
    pub backend: SnapshotBackend,
    /// Compression algorithm for frames. Default `zstd`.
    pub compression: Compression,
    /// Compression level, 1 to 19 for zstd, 1 to 9 for gzip. Default 1.
    pub level: i32,
    /// Retention policy.
    pub retain: RetainOptions,
}

impl Default for SnapshotOptions {
    fn default() -> Self {
        SnapshotOptions {
            backend: SnapshotBackend::CompressedFile,
            compression: Compression::Zstd,
            level: 1,
            retain: RetainOptions::default(),
        }
    }
}

/// Snapshot retention policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RetainOptions {
    /// Retention strategy. Default `latest`.
    pub strategy: RetainStrategy,
    /// Number of snapshots to keep, at least 1. Default 3.
    pub count: u32,
    /// Maximum age. Default 7 days.
    pub age: Period,
    /// Maximum total size. Default 10 GiB.
    pub bytes: Size,
}

impl Default for RetainOptions {
    fn default() -> Self {
        RetainOptions {
            strategy: RetainStrategy::Latest,
            count: 3,
            age: Period::from_secs(7 * 24 * 3600),
            bytes: Size::mib(10 * 1024),
        }
    }
}

/// The criterion for retaining snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RetainStrategy {
    /// Keeps the newest `count` snapshots.
    Latest,
    /// Keeps the snapshots younger than `age`.
    Age,
    /// Keeps the snapshots that satisfy both `count` and `age`.
    Both,
    /// Keeps the newest snapshots that fit in `bytes`.
    Size,
}

/// The data layer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DataOptions {
    /// Data store backend. Default `fjall`.
    pub backend: DataBackend,
    /// When a write is durable, for collections without Raft. Default `always`.
    pub sync: DataSync,
    /// Block cache shared by all shards of the node, at least 1 MiB. Default 64 MiB.
    pub cache_bytes: Size,
    /// Total write buffer size for all shards of the node: at least 8 MiB, and at least 64 KiB per running
    /// replica. A replica does not start if the buffer has no capacity left. Default 256 MiB.
    pub write_buffer_bytes: Size,
    /// Maximum size of one shard with the `memory` backend, at least 1 MiB. Also sets the default quota of a
    /// collection with `storage: memory`. Default 512 MiB.
    pub max_bytes: Size,
}

impl Default for DataOptions {
    fn default() -> Self {
        DataOptions {
            backend: DataBackend::Fjall,
            sync: DataSync::Always,
            cache_bytes: Size::mib(64),
            write_buffer_bytes: Size::mib(256),
            max_bytes: Size::mib(512),
        }
    }
}

/// When a write to a collection without Raft is durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataSync {
    /// When it is acknowledged.
    Always,
    /// When the operating system writes it.
    None,
}
