//! State shared by the callers and the committer.
//!
//! Lock order: groups, a group, the queue.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use super::database::Database;
use super::group::{Group, GroupState};
use super::queue::{Change, Queued};
use crate::log::commit::CommitQueue;
use crate::log::options::FjallLogOptions;
use crate::log::{Durable, GroupId};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// State shared by the callers and the committer.
pub(super) struct FjallLogShared {
    pub options: FjallLogOptions,
    pub database: Database,
    groups: Mutex<BTreeMap<GroupId, Arc<Group>>>,
    damaged: Mutex<BTreeMap<GroupId, Error>>,
    pub queue: CommitQueue<Queued>,
    pub cached_bytes: AtomicU64,
}

impl std::fmt::Debug for FjallLogShared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FjallLogShared").field("database", &self.database).finish_non_exhaustive()
    }
}

impl FjallLogShared {
    pub(super) fn new(
        options: FjallLogOptions,
        database: Database,
        groups: BTreeMap<GroupId, Arc<Group>>,
        damaged: BTreeMap<GroupId, Error>,
    ) -> Self {
        FjallLogShared {
            options,
            database,
            groups: Mutex::new(groups),
            damaged: Mutex::new(damaged),
            queue: CommitQueue::new(),
            cached_bytes: AtomicU64::new(0),
        }
    }

    pub(super) fn groups(&self) -> MutexGuard<'_, BTreeMap<GroupId, Arc<Group>>> {
        self.groups.lock().unpoisoned()
    }

    pub(super) fn damaged(&self) -> MutexGuard<'_, BTreeMap<GroupId, Error>> {
        self.damaged.lock().unpoisoned()
    }

    /// Queues a change that applies to the whole log.
    pub(super) fn enqueue_global(&self, item: Queued) -> Result<()> {
        self.queue.intake()?.push(item);
        Ok(())
    }

    /// Queues the removal of a group. On failure, returns the callback with the error.
    pub(super) fn remove(&self, group: &Arc<Group>, durable: Durable) -> Result<(), (Error, Durable)> {
        let mut state = group.lock();
        let mut queue = match self.queue.intake() {
            Ok(queue) => queue,
            Err(error) => return Err((error, durable)),
        };
        self.cached_bytes.fetch_sub(state.window.cached_bytes(), Ordering::Relaxed);
        *state = GroupState { removed: true, own: state.own, ..GroupState::default() };
        let item = Queued { group: Some(Arc::clone(group)), change: Change::Remove, durable: Some(durable) };
        queue.push(item);
        Ok(())
    }
}
