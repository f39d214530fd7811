//! Decides when the log of a replica has grown enough for a snapshot.

use std::sync::atomic::{AtomicU64, Ordering};

use odgm_storage::log::RaftLogStorage;
use tokio::sync::Notify;

use crate::state::Position;

/// With a fitted log, a follower that needs a snapshot receives at most this many times what it has missed.
const DATA_PER_LOG: u64 = 16;
/// About the size of the entries that fill a write buffer with small samples. Each snapshot flushes, and each flush
/// writes the retained history again.
const MIN_FITTED_BYTES: u64 = 8 << 20;

/// Tracks the entries applied since the last snapshot, and signals when the next snapshot is due.
pub(crate) struct Growth {
    entries: AtomicU64,
    bytes: AtomicU64,
    max_entries: u64,
    max_bytes: u64,
    /// A lower limit than `max_bytes`, or [`u64::MAX`]: see [`Growth::fit_to`].
    fitted_bytes: AtomicU64,
    due: Notify,
}

impl Growth {
    pub(crate) fn new(max_entries: u64, max_bytes: u64) -> Self {
        Growth {
            entries: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            max_entries,
            max_bytes,
            fitted_bytes: AtomicU64::new(u64::MAX),
            due: Notify::new(),
        }
    }

    /// Counts the applied entries that the log holds after the snapshot, whichever process applied them.
    pub(crate) fn count_held(
        &self,
        log: &dyn RaftLogStorage,
        snapshot: Option<Position>,
        applied: Option<Position>,
    ) {
        let [from, to] = [snapshot, applied].map(|position| position.map_or(0, |at| at.index + 1));
        self.add(to.saturating_sub(from), log.payload_bytes(from, to));
    }

    pub(super) fn add(&self, entries: u64, bytes: u64) {
        let entries = self.entries.fetch_add(entries, Ordering::Relaxed) + entries;
        let bytes = self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if entries >= self.max_entries
            || bytes >= self.max_bytes.min(self.fitted_bytes.load(Ordering::Relaxed))
        {
            self.due.notify_one();
        }
    }

    /// Keeps the log small in proportion to data of this size.
    pub(super) fn fit_to(&self, data_bytes: u64) {
        self.fitted_bytes.store((data_bytes / DATA_PER_LOG).max(MIN_FITTED_BYTES), Ordering::Relaxed);
    }

    pub(super) fn is_fitted(&self) -> bool {
        self.fitted_bytes.load(Ordering::Relaxed) != u64::MAX
    }

    /// Completes when a snapshot is due.
    pub(crate) async fn due(&self) {
        self.due.notified().await;
    }

    pub(super) fn reset(&self) {
        self.entries.store(0, Ordering::Relaxed);
        self.bytes.store(0, Ordering::Relaxed);
    }
}
