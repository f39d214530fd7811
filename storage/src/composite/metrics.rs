//! Monotonic counters of the activity of the layers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Metrics of one layer since it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LayerMetrics {
    /// Completed calls, successful or not.
    pub operations: u64,
    /// Calls that failed.
    pub errors: u64,
    /// Payload bytes read.
    pub bytes_read: u64,
    /// Payload bytes written.
    pub bytes_written: u64,
    /// Total duration of all operations. A log write is timed until it is durable.
    pub latency: Duration,
}

/// Metrics of all layers since they were opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StorageMetrics {
    /// The log, all groups together.
    pub log: LayerMetrics,
    /// The snapshots of all shards.
    pub snapshot: LayerMetrics,
    /// The data of all shards.
    pub data: LayerMetrics,
    /// Snapshots created on this node.
    pub snapshots_created: u64,
    /// Snapshots that replaced a shard's data.
    pub snapshots_restored: u64,
    /// Purges that advanced the start of a group's log.
    pub log_compactions: u64,
}

/// The counters of one layer.
#[derive(Debug, Default)]
pub(super) struct LayerCounters {
    operations: AtomicU64,
    errors: AtomicU64,
    bytes_read: AtomicU64,
    bytes_written: AtomicU64,
    latency_ns: AtomicU64,
}

impl LayerCounters {
    pub(super) fn operation(&self, took: Duration, failed: bool) {
        self.operations.fetch_add(1, Ordering::Relaxed);
        self.errors.fetch_add(u64::from(failed), Ordering::Relaxed);
        self.latency_ns.fetch_add(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(super) fn read(&self, bytes: u64) {
        self.bytes_read.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn wrote(&self, bytes: u64) {
        self.bytes_written.fetch_add(bytes, Ordering::Relaxed);
    }

    fn sum(&self) -> LayerMetrics {
        let value = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        LayerMetrics {
            operations: value(&self.operations),
            errors: value(&self.errors),
            bytes_read: value(&self.bytes_read),
            bytes_written: value(&self.bytes_written),
            latency: Duration::from_nanos(value(&self.latency_ns)),
        }
    }
}

/// The counters of all layers.
#[derive(Debug, Default)]
pub(super) struct StorageCounters {
    pub(super) log: LayerCounters,
    pub(super) snapshot: LayerCounters,
    pub(super) data: LayerCounters,
    pub(super) snapshots_created: AtomicU64,
    pub(super) snapshots_restored: AtomicU64,
    pub(super) log_compactions: AtomicU64,
    /// The bytes that reached a layer on disk.
    pub(super) disk_bytes: AtomicU64,
    /// Each write to such a layer holds a reference until it ends.
    pub(super) writing: Arc<()>,
    /// When the last of them began, in seconds of the clock.
    pub(super) last_write_seconds: AtomicU64,
}

impl StorageCounters {
    pub(super) fn sum(&self) -> StorageMetrics {
        let value = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        StorageMetrics {
            log: self.log.sum(),
            snapshot: self.snapshot.sum(),
            data: self.data.sum(),
            snapshots_created: value(&self.snapshots_created),
            snapshots_restored: value(&self.snapshots_restored),
            log_compactions: value(&self.log_compactions),
        }
    }
}
