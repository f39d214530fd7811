//! In-memory cache of a group's newest entries, kept as they were appended and shared with the write queue.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use super::LogEntry;

/// A contiguous range of entries. The entries of one append are freed together once none of them is cached.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    appends: VecDeque<Append>,
    len: usize,
}

#[derive(Debug)]
struct Append {
    entries: Arc<Vec<LogEntry>>,
    /// The entries that are still cached; never empty.
    cached: Range<usize>,
}

impl Append {
    fn cached(&self) -> &[LogEntry] {
        &self.entries[self.cached.clone()]
    }
}

impl Cache {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Adds entries that follow the last one.
    pub(crate) fn push(&mut self, entries: Arc<Vec<LogEntry>>) {
        if !entries.is_empty() {
            self.len += entries.len();
            self.appends.push_back(Append { cached: 0..entries.len(), entries });
        }
    }

    /// Drops the oldest entries and returns their accounted size in bytes.
    pub(crate) fn drop_first(&mut self, count: usize) -> u64 {
        self.drop_some(count, VecDeque::front_mut, VecDeque::pop_front, |cached, count| {
            let end = cached.start + count;
            std::mem::replace(&mut cached.start, end)..end
        })
    }

    /// Drops the newest entries and returns their accounted size in bytes.
    pub(crate) fn drop_last(&mut self, count: usize) -> u64 {
        self.drop_some(count, VecDeque::back_mut, VecDeque::pop_back, |cached, count| {
            let start = cached.end - count;
            start..std::mem::replace(&mut cached.end, start)
        })
    }

    fn drop_some(
        &mut self,
        count: usize,
        next: impl Fn(&mut VecDeque<Append>) -> Option<&mut Append>,
        pop: impl Fn(&mut VecDeque<Append>) -> Option<Append>,
        cut: impl Fn(&mut Range<usize>, usize) -> Range<usize>,
    ) -> u64 {
        let (mut left, mut freed) = (count.min(self.len), 0);
        self.len -= left;
        while left > 0
            && let Some(append) = next(&mut self.appends)
        {
            let most = append.cached.len();
            let cut = cut(&mut append.cached, left.min(most));
            left -= cut.len();
            freed += append.entries[cut].iter().map(cost).sum::<u64>();
            if append.cached.is_empty() {
                pop(&mut self.appends);
            }
        }
        freed
    }

    /// Returns the entries starting at an index.
    pub(crate) fn from(&self, index: u64) -> impl Iterator<Item = &LogEntry> {
        let before = |append: &Append| append.cached().last().is_some_and(|last| last.position.index < index);
        let first = self.appends.partition_point(before);
        let entries = self.appends.range(first..).flat_map(Append::cached);
        entries.skip_while(move |entry| entry.position.index < index)
    }

    /// Returns the accounted size of all entries in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.appends.iter().flat_map(Append::cached).map(cost).sum()
    }
}

/// Returns the accounted size of a cached entry: its payload plus overhead.
pub(crate) fn cost(entry: &LogEntry) -> u64 {
    entry.payload.len() as u64 + 64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::{EntryKind, LogPosition};

    fn entries(range: Range<u64>) -> Arc<Vec<LogEntry>> {
        let entry = |index| LogEntry {
            position: LogPosition { term: 1, index },
            kind: EntryKind::Normal,
            payload: vec![0; index as usize].into(),
        };
        Arc::new(range.map(entry).collect())
    }

    fn indexes(cache: &Cache, from: u64) -> Vec<u64> {
        cache.from(from).map(|entry| entry.position.index).collect()
    }

    #[test]
    fn both_ends_are_dropped_across_appends() {
        let mut cache = Cache::default();
        for range in [1..4, 4..4, 4..5, 5..9] {
            cache.push(entries(range));
        }
        assert_eq!((cache.len(), cache.bytes()), (8, 36 + 8 * 64));
        assert_eq!(indexes(&cache, 3), [3, 4, 5, 6, 7, 8]);
        assert_eq!(cache.drop_first(2), 1 + 2 + 2 * 64);
        assert_eq!(cache.drop_last(5), 4 + 5 + 6 + 7 + 8 + 5 * 64);
        assert_eq!((indexes(&cache, 0), cache.len()), (vec![3], 1));
        cache.push(entries(4..6));
        assert_eq!(indexes(&cache, 4), [4, 5]);
        assert_eq!(cache.drop_first(9), 3 + 4 + 5 + 3 * 64);
        assert_eq!((indexes(&cache, 0), cache.len(), cache.bytes()), (vec![], 0, 0));
    }
}
