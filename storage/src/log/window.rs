//! The entry index of one group, used by all on-disk logs: the bounds, the location of each entry, and a
//! cache of the newest entries.
//!
//! A window includes queued entries, so it runs ahead of the disk. Locations are filled in once the entries
//! are written. Unwritten entries are always cached, so a reader can find every entry.

use std::collections::VecDeque;
use std::sync::Arc;

use super::cache::Cache;
use super::{EntryKind, LogEntry, LogPosition, LogState, LogStatistics};
use crate::{Error, Result};

/// The location of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntryLocation<P> {
    /// Queued by the append with this stamp; its bytes are in the cache.
    Queued(u32),
    /// Written at this location.
    At(P),
}

/// An entry in the index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EntryRef<P> {
    pub term: u64,
    pub kind: EntryKind,
    pub payload_bytes: u32,
    pub at: EntryLocation<P>,
}

/// The entries of a group; `P` is the location of a written entry.
#[derive(Debug)]
pub(crate) struct Window<P> {
    pub purged: Option<LogPosition>,
    /// Index of `entries[0]`.
    pub first: u64,
    pub entries: VecDeque<EntryRef<P>>,
    /// The newest entries, a suffix of `entries`.
    pub cache: Cache,
    /// Total payload bytes of all entries.
    pub payload_bytes: u64,
    /// Incremented at each truncation; queued entries are tagged with it.
    pub stamp: u32,
    /// Number of purged entries.
    compacted: u64,
    appended: u64,
    /// Total payload bytes of the appended entries.
    appended_bytes: u64,
}

impl<P> Default for Window<P> {
    fn default() -> Self {
        Window {
            purged: None,
            first: 0,
            entries: VecDeque::new(),
            cache: Cache::default(),
            payload_bytes: 0,
            stamp: 0,
            compacted: 0,
            appended: 0,
            appended_bytes: 0,
        }
    }
}

impl<P: Copy + PartialEq> Window<P> {
    /// Builds a window from recovered entries, which are contiguous and follow `purged`, or start at `first`
    /// if nothing was purged.
    pub(crate) fn recovered(purged: Option<LogPosition>, first: u64, entries: VecDeque<EntryRef<P>>) -> Self {
        let payload_bytes = entries.iter().map(|entry| u64::from(entry.payload_bytes)).sum();
        Window { purged, first, entries, payload_bytes, ..Window::default() }
    }

    pub(crate) fn next_index(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    pub(crate) fn cached_from(&self) -> u64 {
        self.next_index() - self.cache.len() as u64
    }

    /// Returns whether any entry up to this index is cached.
    pub(crate) fn caches(&self, upto: u64) -> bool {
        self.cache.len() > 0 && self.cached_from() <= upto
    }

    pub(crate) fn bounds(&self) -> LogState {
        let last = self
            .entries
            .back()
            .map(|entry| LogPosition { term: entry.term, index: self.next_index() - 1 })
            .or(self.purged);
        LogState { purged: self.purged, last }
    }

    pub(crate) fn statistics(&self) -> LogStatistics {
        let entries = self.entries.len() as u64;
        LogStatistics {
            first_index: (entries > 0).then_some(self.first),
            last_index: (entries > 0).then(|| self.next_index() - 1),
            entries,
            payload_bytes: self.payload_bytes,
            compacted: self.compacted,
            appended: self.appended,
            appended_bytes: self.appended_bytes,
        }
    }

    pub(crate) fn get(&self, index: u64) -> Option<&EntryRef<P>> {
        self.entries.get(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    fn get_mut(&mut self, index: u64) -> Option<&mut EntryRef<P>> {
        self.entries.get_mut(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    /// Checks that entries follow the last one. A log that was never purged may start at any index.
    pub(crate) fn check_follows(&self, entries: &[LogEntry]) -> Result<()> {
        check_follows(self.bounds().last, entries)
    }

    /// Appends entries that follow the last one; their bytes are shared, not copied.
    pub(crate) fn append(&mut self, entries: &Arc<Vec<LogEntry>>) {
        let Some(head) = entries.first() else { return };
        if self.entries.is_empty() {
            self.first = head.position.index;
        }
        let at = EntryLocation::Queued(self.stamp);
        self.entries.extend(entries.iter().map(|entry| EntryRef {
            term: entry.position.term,
            kind: entry.kind,
            payload_bytes: entry.payload.len() as u32,
            at,
        }));
        let bytes = entries.iter().map(|entry| entry.payload.len() as u64).sum::<u64>();
        self.payload_bytes += bytes;
        self.appended += entries.len() as u64;
        self.appended_bytes += bytes;
        self.cache.push(Arc::clone(entries));
    }

    /// Drops the entries above `last` and returns the cache bytes freed.
    pub(crate) fn truncate_after(&mut self, last: Option<u64>) -> u64 {
        let keep_to = last.map_or(0, |last| last.saturating_add(1));
        self.stamp = self.stamp.wrapping_add(1);
        let kept = keep_to.saturating_sub(self.first).min(self.entries.len() as u64) as usize;
        let dropped = self.entries.drain(kept..);
        let count = dropped.len();
        self.payload_bytes -= dropped.map(|entry| u64::from(entry.payload_bytes)).sum::<u64>();
        self.cache.drop_last(count)
    }

    /// Drops the entries up to `upto` and returns the cache bytes freed.
    pub(crate) fn purge(&mut self, upto: LogPosition) -> u64 {
        let cached_from = self.cached_from();
        let end = upto.index.saturating_add(1).clamp(self.first, self.next_index());
        let dropped = self.entries.drain(..(end - self.first) as usize);
        self.payload_bytes -= dropped.map(|entry| u64::from(entry.payload_bytes)).sum::<u64>();
        self.compacted += end - self.first;
        self.first = end;
        let freed = self.cache.drop_first(end.saturating_sub(cached_from) as usize);
        self.purged = Some(upto);
        if self.entries.is_empty() {
            self.first = upto.index.saturating_add(1);
        }
        freed
    }

    /// Adds the entries in `from..to`, which must all be cached, to `into` while they fit in `remaining` payload
    /// bytes. If `into` is empty, the first entry is always added.
    pub(crate) fn take_cached(&self, from: u64, to: u64, mut remaining: u64, into: &mut Vec<LogEntry>) {
        for entry in self.cache.from(from).take_while(|entry| entry.position.index < to) {
            let bytes = entry.payload.len() as u64;
            if bytes > remaining && !into.is_empty() {
                return;
            }
            remaining = remaining.saturating_sub(bytes);
            into.push(entry.clone());
        }
    }

    /// Returns the accounted size of the cache in bytes.
    pub(crate) fn cached_bytes(&self) -> u64 {
        self.cache.bytes()
    }

    /// Evicts written entries up to `upto` from the cache and returns the bytes freed.
    pub(crate) fn evict(&mut self, upto: u64) -> u64 {
        let is_written =
            |index: &u64| matches!(self.get(*index), Some(EntryRef { at: EntryLocation::At(_), .. }));
        let written = (self.cached_from()..upto.saturating_add(1)).take_while(is_written).count();
        self.cache.drop_first(written)
    }

    /// Records the location of a written entry, unless it was truncated after being queued.
    pub(crate) fn written(&mut self, index: u64, stamp: u32, at: P) {
        if let Some(entry) = self.get_mut(index)
            && entry.at == EntryLocation::Queued(stamp)
        {
            entry.at = EntryLocation::At(at);
        }
    }

    /// Records the new location of a moved entry, unless it was dropped in the meantime.
    pub(crate) fn moved(&mut self, index: u64, from: P, to: P) {
        if let Some(entry) = self.get_mut(index)
            && entry.at == EntryLocation::At(from)
        {
            entry.at = EntryLocation::At(to);
        }
    }
}

/// Checks that entries are consecutive and follow `last`, if any.
pub(crate) fn check_follows(last: Option<LogPosition>, entries: &[LogEntry]) -> Result<()> {
    let mut expected = last.map(|last| last.index.saturating_add(1));
    for entry in entries {
        let found = entry.position.index;
        if found == u64::MAX {
            return Err(Error::LimitReached { what: "index of an entry".to_owned(), limit: found - 1 });
        }
        match expected {
            Some(expected) if expected != found => return Err(Error::Gap { expected, found }),
            _ => expected = Some(found.saturating_add(1)),
        }
    }
    Ok(())
}

/// Checks that a truncation does not reach into the purged range.
pub(crate) fn check_truncates(purged: Option<LogPosition>, last: Option<u64>) -> Result<()> {
    match purged {
        Some(purged) if last.is_none_or(|last| last < purged.index) => {
            Err(Error::Gap { expected: purged.index, found: last.unwrap_or(0) })
        }
        _ => Ok(()),
    }
}
