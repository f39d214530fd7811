//! State shared by the callers, the committer and the janitor of a log.
//!
//! Lock order: groups, a group, the queue.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, RwLock};

use super::group::{Group, GroupState};
use super::queue::{Change, Queued};
use super::segments::Segments;
use crate::log::commit::CommitQueue;
use crate::log::options::AppendLogOptions;
use crate::log::{Durable, GroupId, LogSpace};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

#[derive(Debug)]
pub(super) struct LogShared {
    pub options: AppendLogOptions,
    pub segments: Segments,
    pub groups: RwLock<BTreeMap<GroupId, Arc<Group>>>,
    /// Groups that were found damaged at open.
    pub damaged: Mutex<BTreeMap<GroupId, Error>>,
    pub queue: CommitQueue<Queued>,
    pub cached_bytes: AtomicU64,
    /// Bytes of records that are queued but not yet written.
    pub waiting_bytes: AtomicU64,
    /// Bytes written since the log was last asked to shrink.
    pub recent_bytes: AtomicU64,
    /// Segments below this sequence are not needed for recovery.
    pub durable_oldest: AtomicU64,
    /// The janitor is waiting for a change that it queued.
    pub collecting: AtomicBool,
    janitor: Mutex<JanitorCall>,
    pub janitor_wake: Condvar,
}

/// Requests to the janitor.
#[derive(Debug, Default)]
pub(super) struct JanitorCall {
    pub wanted: bool,
    pub over: bool,
}

impl LogShared {
    pub(super) fn new(
        options: AppendLogOptions,
        segments: Segments,
        groups: BTreeMap<GroupId, Arc<Group>>,
        damaged: BTreeMap<GroupId, Error>,
        oldest: u64,
    ) -> Self {
        LogShared {
            options,
            segments,
            groups: RwLock::new(groups),
            damaged: Mutex::new(damaged),
            queue: CommitQueue::new(),
            durable_oldest: AtomicU64::new(oldest),
            cached_bytes: AtomicU64::new(0),
            waiting_bytes: AtomicU64::new(0),
            recent_bytes: AtomicU64::new(0),
            collecting: AtomicBool::new(false),
            janitor: Mutex::new(JanitorCall { wanted: true, over: false }),
            janitor_wake: Condvar::new(),
        }
    }

    /// See [`CommitQueue::enqueue`].
    pub(super) fn enqueue<I: IntoIterator<Item = Queued>>(
        &self,
        state: &mut GroupState,
        apply: impl FnOnce(&mut GroupState) -> I,
    ) -> Result<()> {
        let count = |item: &Queued| {
            self.waiting_bytes.fetch_add(item.bytes as u64, Ordering::Relaxed);
        };
        self.queue.enqueue(state, |state| apply(state).into_iter().inspect(count))
    }

    /// Queues a change that applies to the whole log.
    pub(super) fn enqueue_global(&self, item: Queued) -> Result<()> {
        let mut queue = self.queue.intake()?;
        self.waiting_bytes.fetch_add(item.bytes as u64, Ordering::Relaxed);
        queue.push(item);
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
        *state = GroupState { removed: true, ..GroupState::default() };
        let item = Queued::new(Some(Arc::clone(group)), Change::Remove, Some(durable));
        self.waiting_bytes.fetch_add(item.bytes as u64, Ordering::Relaxed);
        queue.push(item);
        Ok(())
    }

    /// Queues a summary of every group, so that a salvage knows where each ends. Does nothing on a full disk.
    pub(super) fn summarize(&self) {
        let groups: Vec<_> = self.groups.read().unpoisoned().values().cloned().collect();
        for group in groups.iter().filter(|_| self.space() == LogSpace::Ample) {
            let mut state = group.lock();
            let summary = state.holds_a_record().then(|| Queued::summary(group, &state));
            // This fails only if the group or the log has ended.
            let _ = self.enqueue(&mut state, |_| summary);
        }
    }

    /// Returns the state of the disk space.
    pub(super) fn space(&self) -> LogSpace {
        self.segments.space()
    }

    /// Rejects an append if the disk is full and more than a segment of data is already pending.
    pub(super) fn check_space(&self) -> Result<()> {
        let much = self.waiting_bytes.load(Ordering::Relaxed) > self.options.segment_bytes;
        if much && self.space() == LogSpace::Exhausted {
            return Err(Error::Full { path: self.segments.dir().to_owned() });
        }
        Ok(())
    }

    /// Stops the committer without writing queued changes.
    pub(super) fn abandon(&self) {
        self.queue.abandon();
        self.dismiss_janitor();
    }

    /// Wakes the janitor.
    pub(super) fn janitor_wanted(&self) {
        self.janitor().wanted = true;
        self.janitor_wake.notify_one();
    }

    pub(super) fn janitor(&self) -> MutexGuard<'_, JanitorCall> {
        self.janitor.lock().unpoisoned()
    }

    /// Stops the janitor thread.
    pub(super) fn dismiss_janitor(&self) {
        self.janitor().over = true;
        self.janitor_wake.notify_all();
    }
}
