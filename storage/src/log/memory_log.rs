//! The in-memory log, for nodes that may lose all state on restart.
//!
//! Writes count as durable immediately: callbacks fire within the call. A node that uses this log gets a new
//! identity at each start.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;

use super::group::GroupState;
use super::window::check_truncates;
use super::{
    AppendOnlyLogStorage, Durable, GroupId, LogEntry, LogPosition, LogSpace, LogState, LogStatistics,
    RaftLogStorage,
};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// The logs of all groups of a node, in memory.
#[derive(Debug)]
pub struct MemoryLog {
    max_entries: u64,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    groups: BTreeMap<GroupId, Arc<MemoryGroup>>,
    closed: bool,
}

impl MemoryLog {
    /// Creates an empty log that holds up to `max_entries` per group. Entries are removed only by purge and
    /// truncation; an append beyond the limit is rejected.
    pub fn new(max_entries: u64) -> Arc<Self> {
        Arc::new(MemoryLog { max_entries, inner: Mutex::default() })
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unpoisoned()
    }
}

impl AppendOnlyLogStorage for MemoryLog {
    fn group(&self, id: GroupId) -> Result<Arc<dyn RaftLogStorage>> {
        let mut inner = self.inner();
        if inner.closed {
            return Err(Error::Closed);
        }
        let max_entries = self.max_entries;
        let new = || Arc::new(MemoryGroup { id, max_entries, state: Mutex::default() });
        Ok(Arc::clone(inner.groups.entry(id).or_insert_with(new)) as Arc<dyn RaftLogStorage>)
    }

    fn groups(&self) -> Vec<GroupId> {
        let inner = self.inner();
        inner.groups.values().filter(|group| group.lock().holds_a_record()).map(|group| group.id).collect()
    }

    fn remove_group(&self, id: GroupId, durable: Durable) {
        let outcome = {
            let mut inner = self.inner();
            if inner.closed {
                Err(Error::Closed)
            } else {
                if let Some(group) = inner.groups.remove(&id) {
                    *group.lock() = State { own: Some(Gone::Removed), ..State::default() };
                }
                Ok(())
            }
        };
        durable(outcome);
    }

    fn damaged(&self) -> Vec<(GroupId, Error)> {
        Vec::new()
    }

    fn poisoned(&self) -> Option<Error> {
        None
    }

    fn space(&self) -> LogSpace {
        LogSpace::Ample
    }

    fn was_closed_cleanly(&self) -> Option<bool> {
        None
    }

    fn disk_bytes(&self) -> u64 {
        0
    }

    fn close(&self) -> Result<()> {
        let mut inner = self.inner();
        if inner.closed {
            return Err(Error::Closed);
        }
        inner.closed = true;
        for group in inner.groups.values() {
            group.lock().own = Some(Gone::Closed);
        }
        Ok(())
    }
}

#[derive(Debug)]
struct MemoryGroup {
    id: GroupId,
    max_entries: u64,
    state: Mutex<State>,
}

/// No entry is ever evicted from the cache of the window.
type State = GroupState<(), Option<Gone>>;

#[derive(Debug, Clone, Copy)]
enum Gone {
    Removed,
    Closed,
}

impl MemoryGroup {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    fn open(&self) -> Result<MutexGuard<'_, State>> {
        let state = self.lock();
        match state.own {
            None => Ok(state),
            Some(Gone::Closed) => Err(Error::Closed),
            Some(Gone::Removed) => Err(Error::NotFound { what: format!("group {}", self.id.0) }),
        }
    }
}

impl RaftLogStorage for MemoryGroup {
    fn state(&self) -> LogState {
        self.lock().window.bounds()
    }

    fn append(&self, entries: Vec<LogEntry>, durable: Durable) -> Result<()> {
        let mut state = self.open()?;
        state.window.check_follows(&entries)?;
        let found = (state.window.entries.len() + entries.len()) as u64;
        if found > self.max_entries {
            let what = format!("max_entries of group {} above its purge point", self.id.0);
            return Err(Error::LimitReached { what, limit: self.max_entries });
        }
        state.window.append(&Arc::new(entries));
        drop(state);
        durable(Ok(()));
        Ok(())
    }

    fn read(&self, from: u64, to: u64, max_bytes: u64) -> Result<Vec<LogEntry>> {
        let mut entries = Vec::new();
        self.lock().window.take_cached(from, to, max_bytes, &mut entries);
        Ok(entries)
    }

    fn statistics(&self) -> LogStatistics {
        self.lock().window.statistics()
    }

    fn cached_from(&self) -> u64 {
        self.lock().window.cached_from()
    }

    fn truncate_after(&self, last: Option<u64>, durable: Durable) -> Result<()> {
        let mut state = self.open()?;
        check_truncates(state.window.purged, last)?;
        state.window.truncate_after(last);
        drop(state);
        durable(Ok(()));
        Ok(())
    }

    fn purge(&self, upto: LogPosition) -> Result<()> {
        let mut state = self.open()?;
        if state.window.purged.is_none_or(|purged| upto.index > purged.index) {
            state.window.purge(upto);
        }
        Ok(())
    }

    fn save_vote(&self, vote: Bytes, durable: Durable) -> Result<()> {
        self.open()?.vote = Some(vote);
        durable(Ok(()));
        Ok(())
    }

    fn vote(&self) -> Option<Bytes> {
        self.lock().vote.clone()
    }

    fn save_committed(&self, committed: Option<LogPosition>) -> Result<()> {
        self.open()?.committed = committed;
        Ok(())
    }

    fn committed(&self) -> Option<LogPosition> {
        self.lock().committed
    }

    fn sync(&self, durable: Durable) -> Result<()> {
        drop(self.open()?);
        durable(Ok(()));
        Ok(())
    }
}
