//! The section `storage` of the configuration.

use odgm_shard::quantity::{Period, Size};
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
    /// How often the layers are asked how they are. Default 10 s.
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

/// The consensus log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LogOptions {
    /// Which log. Default `append_log`. With `memory_log` the node begins as a new one at each start.
    pub backend: LogBackend,
    /// When an append is durable. Default `batch`.
    pub sync: SyncPolicy,
    /// Size of a segment file, 1 MiB to 1 GiB. Default 64 MiB.
    pub segment_bytes: Size,
    /// Entries that `memory_log` keeps of each shard at most, at least 1000. Default 100000.
    pub max_entries: u64,
    /// What is held in memory of the newest entries of all shards, for replicas that follow; at least 1 MiB. Default
    /// 64 MiB.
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
    /// Where they are kept. Default `compressed_file`.
    pub backend: SnapshotBackend,
    /// How frames are compressed. Default `zstd`.
    pub compression: Compression,
    /// The compression's level, 1 to 19 for zstd, 1 to 9 for gzip. Default 1.
    pub level: i32,
    /// Which are kept.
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

/// Which snapshots are kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RetainOptions {
    /// What bounds them. Default `latest`.
    pub strategy: RetainStrategy,
    /// How many, at least 1. Default 3.
    pub count: u32,
    /// How old. Default 7 days.
    pub age: Period,
    /// How many bytes together. Default 10 GiB.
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

/// What bounds the snapshots that are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RetainStrategy {
    /// The newest `count`.
    Latest,
    /// Those younger than `age`.
    Age,
    /// Those within both.
    Both,
    /// The newest within `bytes`.
    Size,
}

/// The data layer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DataOptions {
    /// Which store. Default `fjall`.
    pub backend: DataBackend,
    /// When a write is durable, for collections without a log. Default `always`.
    pub sync: DataSync,
    /// Block cache shared by all shards of the node, at least 1 MiB. Default 64 MiB.
    pub cache_bytes: Size,
    /// What all shards of the node may hold in memtables, at least 8 MiB, and 64 KiB for each replica that it
    /// runs: one that finds no room does not start. Default 256 MiB.
    pub write_buffer_bytes: Size,
    /// What one shard may hold in `memory`, at least 1 MiB. Default 512 MiB.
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

/// When a write of a collection without a log is durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataSync {
    /// When it is acknowledged.
    Always,
    /// When the operating system writes it.
    None,
}
