//! The in-memory state of one group in an on-disk log. It includes queued changes, so it runs ahead of the
//! disk.

use std::fmt::Debug;
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;

use super::eviction::CachingGroup;
use super::window::{EntryRef, Window};
use super::{GroupId, LogEntry, LogPosition};
use crate::Result;
use crate::unpoisoned::Unpoisoned;

/// One group of a log. `P` is the location of a written entry and `X` is backend-specific state.
#[derive(Debug)]
pub(crate) struct Group<P, X> {
    pub id: GroupId,
    state: Mutex<GroupState<P, X>>,
}

/// The state of a group.
#[derive(Debug)]
pub(crate) struct GroupState<P, X> {
    pub window: Window<P>,
    pub vote: Option<Bytes>,
    pub committed: Option<LogPosition>,
    /// A write of the committed position is queued.
    pub committed_queued: bool,
    pub removed: bool,
    pub own: X,
}

impl<P, X> Group<P, X> {
    pub(crate) fn new(id: GroupId, state: GroupState<P, X>) -> Self {
        Group { id, state: Mutex::new(state) }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, GroupState<P, X>> {
        self.state.lock().unpoisoned()
    }
}

impl<P: Copy + PartialEq, X> Group<P, X> {
    /// Returns the existing entries in `from..to`, up to `max_bytes` of payload but at least one entry.
    ///
    /// `read_written` reads one or more consecutive entries that are not cached, without the lock. It also gets the
    /// stamp of the window that listed them, and returns `None` if that list is out of date.
    pub(crate) fn read(
        &self,
        from: u64,
        to: u64,
        max_bytes: u64,
        read_written: impl Fn(&[(LogPosition, EntryRef<P>)], u32) -> Result<Option<Vec<LogEntry>>>,
    ) -> Result<Vec<LogEntry>> {
        let mut entries = Vec::new();
        let mut next = from;
        let mut remaining = max_bytes;
        let mut begun = None;
        loop {
            let (wanted, stamp) = {
                let state = &self.lock().window;
                if begun.is_some_and(|begun| begun != state.stamp) {
                    // Truncated in the meantime: the entries read so far may no longer exist.
                    (entries, begun) = (Vec::new(), None);
                    (next, remaining) = (from, max_bytes);
                    continue;
                }
                begun = Some(state.stamp);
                let start = next.max(state.first);
                let end = to.min(state.next_index());
                if start >= end || (start != next && !entries.is_empty()) {
                    return Ok(entries);
                }
                let cached_from = state.cached_from();
                if start >= cached_from {
                    state.take_cached(start, end, remaining, &mut entries);
                    return Ok(entries);
                }
                let mut wanted = Vec::new();
                for index in start..end.min(cached_from) {
                    let Some(entry) = state.get(index) else { break };
                    let bytes = u64::from(entry.payload_bytes);
                    if bytes > remaining && !(entries.is_empty() && wanted.is_empty()) {
                        remaining = 0;
                        break;
                    }
                    remaining = remaining.saturating_sub(bytes);
                    wanted.push((LogPosition { term: entry.term, index }, *entry));
                }
                (wanted, state.stamp)
            };
            let Some((last, _)) = wanted.last() else { return Ok(entries) };
            next = last.index + 1;
            match read_written(&wanted, stamp)? {
                Some(read) => entries.extend(read),
                // Moved or purged in the meantime: look up their locations again.
                None => {
                    next = entries.last().map_or(from, |entry: &LogEntry| entry.position.index + 1);
                    let taken: u64 = entries.iter().map(|entry| entry.payload.len() as u64).sum();
                    remaining = max_bytes.saturating_sub(taken);
                }
            }
            if next >= to || (remaining == 0 && !entries.is_empty()) {
                return Ok(entries);
            }
        }
    }
}

impl<P: Copy + PartialEq, X> CachingGroup for Group<P, X> {
    fn evict(&self, upto: u64) -> u64 {
        self.lock().window.evict(upto)
    }

    fn caches(&self, upto: u64) -> bool {
        self.lock().window.caches(upto)
    }
}

impl<P, X: Default> Default for GroupState<P, X> {
    fn default() -> Self {
        GroupState {
            window: Window::default(),
            vote: None,
            committed: None,
            committed_queued: false,
            removed: false,
            own: X::default(),
        }
    }
}

impl<P, X> GroupState<P, X> {
    pub(crate) fn holds_a_record(&self) -> bool {
        self.vote.is_some()
            || self.committed.is_some()
            || self.window.purged.is_some()
            || !self.window.entries.is_empty()
    }
}
