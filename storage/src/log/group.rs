//! The in-memory state of one group in an on-disk log. It includes queued changes, so it runs ahead of the
//! disk.

use std::fmt::Debug;
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;

use super::eviction::CachingGroup;
use super::window::Window;
use super::{GroupId, LogPosition};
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
