//! Statistics on the contents and operations of a store.

use std::sync::atomic::{AtomicU64, Ordering};

/// The contents of a store, and its operations since it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DataStatistics {
    /// Rows per keyspace, in the order of [`super::Keyspace::ALL`]. Exact in memory; on Fjall, an estimate
    /// that includes overwritten and deleted rows that are not yet compacted.
    pub rows: [u64; 4],
    /// Bytes on disk, or in memory.
    pub bytes: u64,
    /// Bytes held only in memory and in the journal from which they can be replayed.
    pub unflushed_bytes: u64,
    /// Tables on disk; 0 in memory.
    pub tables: u64,
    /// Operation counts.
    pub operations: OperationCounts,
}

/// Writes to a store, each of which may have made an older row obsolete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Churn {
    /// Bytes of keys and values, in all keyspaces.
    pub bytes: u64,
    /// Rows of [`super::Keyspace::Data`] that were put or deleted.
    pub rows: u64,
}

macro_rules! operations {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {
        /// Calls by kind, since the store was opened.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
        pub struct OperationCounts {
            $($(#[$doc])* pub $name: u64,)*
        }

        /// The counters behind [`OperationCounts`].
        #[derive(Debug, Default)]
        pub(super) struct Operations {
            $(pub(super) $name: Counter,)*
        }

        impl Operations {
            pub(super) fn counts(&self) -> OperationCounts {
                OperationCounts { $($name: self.$name.0.load(Ordering::Relaxed),)* }
            }
        }
    };
}

operations! {
    /// Views taken: read transactions.
    views,
    /// Number of keys read.
    gets,
    /// Scans started.
    scans,
    /// Batches written, including write transactions.
    batches,
    /// Rows put by those batches.
    puts,
    /// Rows deleted by those batches.
    deletes,
    /// Batches that were rejected or failed.
    refused,
    /// Syncs requested.
    syncs,
    /// Replacements of all data, by an import or from a checkpoint.
    installs,
    /// Checkpoints taken.
    checkpoints,
}

/// A monotonic counter.
#[derive(Debug, Default)]
pub(super) struct Counter(AtomicU64);

impl Counter {
    pub(super) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }
}

impl Operations {
    /// Counts a batch according to its outcome.
    pub(super) fn wrote(&self, puts: u64, deletes: u64, taken: bool) {
        if taken {
            self.batches.add(1);
            self.puts.add(puts);
            self.deletes.add(deletes);
        } else {
            self.refused.add(1);
        }
    }
}
