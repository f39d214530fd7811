//! The log of one group, as used by consensus.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::group::Group;
use super::queue::{Change, Queued};
use super::rows::{ENTRY_HEADER, decode_entry, index_of};
use super::shared::FjallLogShared;
use crate::log::cache::cost;
use crate::log::window::check_truncates;
use crate::log::{Durable, LogEntry, LogPosition, LogState, LogStatistics, RaftLogStorage};
use crate::{Error, Result};

/// Maximum size of a payload, an append or a vote, since Fjall holds a batch in memory.
const LIMIT: u64 = 1 << 30;

/// A handle to one group in the node log.
#[derive(Debug)]
pub(super) struct GroupLog {
    shared: Arc<FjallLogShared>,
    group: Arc<Group>,
}

impl GroupLog {
    pub(super) fn new(shared: Arc<FjallLogShared>, group: Arc<Group>) -> Self {
        GroupLog { shared, group }
    }

    fn item(&self, change: Change, durable: Option<Durable>) -> Queued {
        Queued { group: Some(Arc::clone(&self.group)), change, durable }
    }

    fn freed(&self, bytes: u64) {
        self.shared.cached_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Reads rows that the index lists; returns `None` if the index changed in the meantime.
    fn read_rows(&self, from: u64, to: u64, stamp: u32) -> Result<Option<Vec<LogEntry>>> {
        let mut entries: Vec<LogEntry> = Vec::new();
        for row in self.shared.database.entries(self.group.id, from, to) {
            let (key, value) = row?;
            let index = from + entries.len() as u64;
            let Some((term, kind)) = decode_entry(&value).filter(|_| index_of(&key) == Some(index)) else {
                break;
            };
            let payload = Bytes::copy_from_slice(&value[ENTRY_HEADER..]);
            entries.push(LogEntry { position: LogPosition { term, index }, kind, payload });
        }
        let state = self.group.lock();
        if state.window.stamp != stamp {
            return Ok(None);
        }
        let as_indexed = |entry: &&LogEntry| {
            let now = state.window.get(entry.position.index);
            now.is_none_or(|now| now.term == entry.position.term)
        };
        let bad = from + entries.iter().take_while(as_indexed).count() as u64;
        match state.window.get(bad) {
            _ if bad == to => Ok(Some(entries)),
            None => Ok(None),
            Some(_) => Err(Error::Corrupt {
                path: self.shared.database.path().to_owned(),
                offset: 0,
                what: format!("entry {bad} of group {}", self.group.id.0),
            }),
        }
    }
}

impl RaftLogStorage for GroupLog {
    fn state(&self) -> LogState {
        self.group.lock().window.bounds()
    }

    fn append(&self, entries: Vec<LogEntry>, durable: Durable) -> Result<()> {
        let mut state = self.group.lock();
        state.window.check_follows(&entries)?;
        let bytes: u64 = entries.iter().map(cost).sum();
        if bytes > LIMIT {
            return Err(Error::TooLarge { what: "an append", found: bytes, limit: LIMIT });
        }
        let item = self
            .item(Change::Append { entries: Arc::new(entries), stamp: state.window.stamp }, Some(durable));
        self.shared.queue.enqueue(&mut state, |state| {
            self.shared.cached_bytes.fetch_add(bytes, Ordering::Relaxed);
            if let Change::Append { entries, .. } = &item.change {
                state.window.append(entries);
            }
            Some(item)
        })
    }

    fn read(&self, from: u64, to: u64, max_bytes: u64) -> Result<Vec<LogEntry>> {
        self.group.read(from, to, max_bytes, |wanted, stamp| {
            let first = wanted[0].0.index;
            self.read_rows(first, first + wanted.len() as u64, stamp)
        })
    }

    fn statistics(&self) -> LogStatistics {
        self.group.lock().window.statistics()
    }

    fn cached_from(&self) -> u64 {
        self.group.lock().window.cached_from()
    }

    fn truncate_after(&self, last: Option<u64>, durable: Durable) -> Result<()> {
        let mut state = self.group.lock();
        check_truncates(state.window.purged, last)?;
        let item = self.item(Change::Truncate(last), Some(durable));
        self.shared.queue.enqueue(&mut state, |state| {
            self.freed(state.window.truncate_after(last));
            Some(item)
        })
    }

    fn purge(&self, upto: LogPosition) -> Result<()> {
        let mut state = self.group.lock();
        if state.window.purged.is_some_and(|purged| upto.index <= purged.index) {
            return Ok(());
        }
        let item = self.item(Change::Purge(upto), None);
        self.shared.queue.enqueue(&mut state, |state| {
            self.freed(state.window.purge(upto));
            Some(item)
        })
    }

    fn save_vote(&self, vote: Bytes, durable: Durable) -> Result<()> {
        if vote.len() as u64 > LIMIT {
            return Err(Error::TooLarge { what: "a vote", found: vote.len() as u64, limit: LIMIT });
        }
        let mut state = self.group.lock();
        let item = self.item(Change::Vote(vote.clone()), Some(durable));
        self.shared.queue.enqueue(&mut state, |state| {
            state.vote = Some(vote);
            Some(item)
        })
    }

    fn vote(&self) -> Option<Bytes> {
        self.group.lock().vote.clone()
    }

    fn save_committed(&self, committed: Option<LogPosition>) -> Result<()> {
        let mut state = self.group.lock();
        let item = (!state.committed_queued).then(|| self.item(Change::Committed, None));
        self.shared.queue.enqueue(&mut state, |state| {
            state.committed = committed;
            state.committed_queued = true;
            item
        })
    }

    fn committed(&self) -> Option<LogPosition> {
        self.group.lock().committed
    }

    fn sync(&self, durable: Durable) -> Result<()> {
        self.shared.enqueue_global(Queued { group: None, change: Change::Sync, durable: Some(durable) })
    }
}
