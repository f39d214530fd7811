//! The log of one group, as used by consensus.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::group::Group;
use super::queue::{Change, Queued};
use super::shared::LogShared;
use super::{reader, record, writer};
use crate::log::cache::cost;
use crate::log::options::MAX_SEGMENT_BYTES;
use crate::log::window::check_truncates;
use crate::log::{Durable, LogEntry, LogPosition, LogState, LogStatistics, RaftLogStorage, SyncPolicy};
use crate::{Error, Result};

/// A handle to one group in the node log.
#[derive(Debug)]
pub(super) struct GroupLog {
    shared: Arc<LogShared>,
    group: Arc<Group>,
}

impl GroupLog {
    pub(super) fn new(shared: Arc<LogShared>, group: Arc<Group>) -> Self {
        GroupLog { shared, group }
    }

    fn item(&self, change: Change, durable: Option<Durable>) -> Result<Queued> {
        let item = Queued::new(Some(Arc::clone(&self.group)), change, durable);
        let (found, limit) = (writer::segment_bytes_for(&item), MAX_SEGMENT_BYTES);
        if found > limit {
            return Err(Error::TooLarge { what: "an append or vote", found, limit });
        }
        if item.slots > record::SLOTS {
            let reason = format!("it spans {} terms, exceeding the limit of {}", item.slots, record::SLOTS);
            return Err(Error::Refused { what: "an append", reason });
        }
        Ok(item)
    }

    fn queue_entries(
        &self,
        policy: Option<SyncPolicy>,
        entries: Vec<LogEntry>,
        durable: Durable,
    ) -> Result<()> {
        let mut state = self.group.lock();
        state.window.check_follows(&entries)?;
        self.shared.check_space()?;
        let bytes: u64 = entries.iter().map(cost).sum();
        let item = self.item(
            Change::Append { entries: Arc::new(entries), stamp: state.window.stamp, policy },
            Some(durable),
        )?;
        self.shared.enqueue(&mut state, |state| {
            self.shared.cached_bytes.fetch_add(bytes, Ordering::Relaxed);
            if let Change::Append { entries, .. } = &item.change {
                state.window.append(entries);
            }
            [item]
        })
    }

    fn freed(&self, bytes: u64) {
        self.shared.cached_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl RaftLogStorage for GroupLog {
    fn state(&self) -> LogState {
        self.group.lock().window.bounds()
    }

    fn append(&self, entries: Vec<LogEntry>, durable: Durable) -> Result<()> {
        self.queue_entries(None, entries, durable)
    }

    fn append_under(&self, policy: SyncPolicy, entries: Vec<LogEntry>, durable: Durable) -> Result<()> {
        self.queue_entries(Some(policy), entries, durable)
    }

    fn payload_bytes(&self, from: u64, to: u64) -> u64 {
        let window = &self.group.lock().window;
        let entries = (from.max(window.first)..to).map_while(|index| window.get(index));
        entries.map(|entry| u64::from(entry.payload_bytes)).sum()
    }

    fn read(&self, from: u64, to: u64, max_bytes: u64) -> Result<Vec<LogEntry>> {
        self.group
            .read(from, to, max_bytes, |wanted, _| reader::read_records(&self.shared, self.group.id, wanted))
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
        let item = self.item(Change::Truncate(last), Some(durable))?;
        self.shared.enqueue(&mut state, |state| {
            self.freed(state.window.truncate_after(last));
            [item]
        })
    }

    fn purge(&self, upto: LogPosition) -> Result<()> {
        let mut state = self.group.lock();
        if state.window.purged.is_some_and(|purged| upto.index <= purged.index) {
            return Ok(());
        }

        self.shared.enqueue(&mut state, |state| {
            self.freed(state.window.purge(upto));
            [Queued::summary(&self.group, state)]
        })?;
        drop(state);
        if self.shared.segments.used_count() > 1 {
            self.shared.janitor_wanted();
        }
        Ok(())
    }

    fn save_vote(&self, vote: Bytes, durable: Durable) -> Result<()> {
        let mut state = self.group.lock();
        let item = self.item(Change::Vote(vote.clone()), Some(durable))?;
        self.shared.enqueue(&mut state, |state| {
            state.vote = Some(vote);
            [item]
        })
    }

    fn vote(&self) -> Option<Bytes> {
        self.group.lock().vote.clone()
    }

    fn save_committed(&self, committed: Option<LogPosition>) -> Result<()> {
        let mut state = self.group.lock();
        let item = match state.committed_queued {
            true => None,
            false => Some(self.item(Change::Committed, None)?),
        };
        self.shared.enqueue(&mut state, |state| {
            state.committed = committed;
            state.committed_queued = true;
            item
        })
    }

    fn committed(&self) -> Option<LogPosition> {
        self.group.lock().committed
    }

    fn sync(&self, durable: Durable) -> Result<()> {
        self.shared.enqueue_global(Queued::new(None, Change::Sync, Some(durable)))
    }
}
