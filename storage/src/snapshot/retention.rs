//! Snapshot retention: a pure function of a store's snapshot list, with no clock or disk access.

use std::time::Duration;

use uuid::Uuid;

use super::SnapshotInfo;

/// Limits on the snapshots in a store. The newest snapshot is always kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetainPolicy {
    /// Keeps the newest `count` snapshots.
    Latest {
        /// Maximum number of snapshots.
        count: usize,
    },
    /// Keeps the snapshots that are not older than `age`.
    Age {
        /// Maximum age, based on the creation time in the manifest.
        age: Duration,
    },
    /// Keeps the snapshots that are both among the newest `count` and not older than `age`.
    Both {
        /// Maximum number of snapshots.
        count: usize,
        /// Maximum age.
        age: Duration,
    },
    /// Keeps the newest snapshots whose total size does not exceed `bytes`.
    Size {
        /// Maximum total stored size.
        bytes: u64,
    },
}

impl RetainPolicy {
    /// Returns the snapshots in `list`, oldest first, that this policy removes at the given Unix time in
    /// milliseconds. A snapshot created after that time has age zero.
    #[must_use]
    pub fn surplus(&self, list: &[SnapshotInfo], now_unix_ms: u64) -> Vec<Uuid> {
        let mut bytes = 0_u64;
        let mut surplus: Vec<Uuid> = list
            .iter()
            .rev()
            .enumerate()
            .filter(|(newer, info)| {
                bytes = bytes.saturating_add(info.stored_bytes);
                let counted = |count: usize| *newer < count;
                let young = |age: Duration| {
                    u128::from(now_unix_ms.saturating_sub(info.created_unix_ms)) <= age.as_millis()
                };
                let kept = match *self {
                    RetainPolicy::Latest { count } => counted(count),
                    RetainPolicy::Age { age } => young(age),
                    RetainPolicy::Both { count, age } => counted(count) && young(age),
                    RetainPolicy::Size { bytes: limit } => bytes <= limit,
                };
                *newer > 0 && !kept
            })
            .map(|(_, info)| info.meta.id)
            .collect();
        surplus.reverse();
        surplus
    }
}
