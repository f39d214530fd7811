//! The backend and options of each layer.

use serde::{Deserialize, Serialize};

use crate::Result;
use crate::data::DataStoreOptions;
use crate::log::{AppendLogOptions, FjallLogOptions};
use crate::snapshot::{RetainPolicy, SnapshotStoreOptions};

/// Log backends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogBackend {
    /// Dedicated segment files, written by a single committer.
    #[default]
    AppendLog,
    /// A dedicated LSM tree.
    Fjall,
    /// In memory: lost on restart.
    MemoryLog,
}

/// Snapshot backends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SnapshotBackend {
    /// Files.
    #[default]
    CompressedFile,
    /// In memory: lost on restart.
    MemorySnapshot,
}

/// Data backends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataBackend {
    /// An LSM tree on disk.
    #[default]
    Fjall,
    /// In memory: restored from a snapshot and the log.
    Memory,
}

/// Configuration of a node's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLayer {
    /// The backend. Default `append_log`.
    pub backend: LogBackend,
    /// Options for the `append_log` backend.
    pub options: AppendLogOptions,
    /// Options for the `fjall` backend.
    pub fjall: FjallLogOptions,
    /// Maximum number of entries per group in the `memory_log` backend. Default 100,000.
    pub max_entries: u64,
}

impl Default for LogLayer {
    fn default() -> Self {
        LogLayer {
            backend: LogBackend::default(),
            options: AppendLogOptions::default(),
            fjall: FjallLogOptions::default(),
            max_entries: 100_000,
        }
    }
}

/// Configuration of each shard's snapshots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotLayer {
    /// The backend. Default `compressed_file`.
    pub backend: SnapshotBackend,
    /// Options for both snapshot backends.
    pub options: SnapshotStoreOptions,
    /// Retention policy applied after a coordinated snapshot. Default: the latest 3.
    pub retain: RetainPolicy,
}

impl Default for SnapshotLayer {
    fn default() -> Self {
        SnapshotLayer {
            backend: SnapshotBackend::default(),
            options: SnapshotStoreOptions::default(),
            retain: RetainPolicy::Latest { count: 3 },
        }
    }
}

/// Configuration of each shard's data store.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DataLayer {
    /// The backend. Default `fjall`.
    pub backend: DataBackend,
    /// Options for both data backends.
    pub options: DataStoreOptions,
}

/// Configuration of the three layers of a node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CompositeOptions {
    /// The log.
    pub log: LogLayer,
    /// Snapshots.
    pub snapshot: SnapshotLayer,
    /// Data.
    pub data: DataLayer,
}

impl CompositeOptions {
    /// Validates the options of each layer, including those that its backend does not use.
    ///
    /// # Errors
    /// [`crate::Error::Options`], naming the field.
    pub fn validate(&self) -> Result<()> {
        self.log.options.validate()?;
        self.log.fjall.validate()?;
        self.snapshot.options.validate()?;
        self.data.options.validate()
    }
}
