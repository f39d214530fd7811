//! Eviction order of the log cache.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A group whose newest entries are cached.
pub(crate) trait CachingGroup {
    /// Evicts cached entries up to an index and returns their accounted size in bytes.
    fn evict(&self, upto: u64) -> u64;
    /// Returns whether any entry up to this index is cached.
    fn caches(&self, upto: u64) -> bool;
}

/// Number of appends that are tracked without pruning.
const FEW: usize = 1024;

/// Written entries that may be evicted, oldest first, stored as the group and last index of each append.
#[derive(Debug)]
pub(crate) struct Evictable<G> {
    appends: VecDeque<(Arc<G>, u64)>,
    /// Length above which appends that have since been purged are pruned.
    most: usize,
}

impl<G: CachingGroup> Evictable<G> {
    pub(crate) fn new() -> Self {
        Evictable { appends: VecDeque::new(), most: FEW }
    }

    pub(crate) fn push(&mut self, group: Arc<G>, last: u64) {
        self.appends.push_back((group, last));
        if self.appends.len() > self.most {
            self.appends.retain(|(group, upto)| group.caches(*upto));
            self.most = FEW.max(2 * self.appends.len());
        }
    }

    pub(crate) fn clear(&mut self) {
        self.appends.clear();
    }

    /// Evicts entries until the cache is within its limit.
    pub(crate) fn evict(&mut self, cached_bytes: &AtomicU64, most: u64) {
        while cached_bytes.load(Ordering::Relaxed) > most {
            let Some((group, upto)) = self.appends.pop_front() else { break };
            cached_bytes.fetch_sub(group.evict(upto), Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first index that is cached.
    struct Group(AtomicU64);

    impl CachingGroup for Group {
        fn evict(&self, upto: u64) -> u64 {
            upto + 1 - self.0.swap(upto + 1, Ordering::Relaxed)
        }

        fn caches(&self, upto: u64) -> bool {
            self.0.load(Ordering::Relaxed) <= upto
        }
    }

    #[test]
    fn idle_group_does_not_retain_entries_purged_by_other_groups() {
        let (quiet, busy) = (Arc::new(Group(AtomicU64::new(1))), Arc::new(Group(AtomicU64::new(1))));
        let mut evictable = Evictable::new();
        evictable.push(quiet, 1);
        for index in 1..100_000 {
            evictable.push(Arc::clone(&busy), index);
            busy.0.store(index + 1, Ordering::Relaxed);
            assert!(evictable.appends.len() <= FEW + 1);
        }
        let cached = AtomicU64::new(1);
        evictable.evict(&cached, 0);
        assert_eq!(cached.into_inner(), 0, "the quiet group is the oldest");
    }
}
