//! Requests to the write-buffer thread.

use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use super::retired::Retired;
use crate::unpoisoned::Unpoisoned;

#[derive(Debug, Default)]
pub(super) struct Inbox {
    calls: Mutex<Calls>,
    wake: Condvar,
}

#[derive(Debug, Default)]
pub(super) struct Calls {
    pub(super) stop: bool,
    /// Request to measure all memtables now.
    pub(super) poll: bool,
    /// The stores that have directories to be removed.
    pub(super) removals: Vec<Arc<Retired>>,
}

impl Inbox {
    pub(super) fn lock(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock().unpoisoned()
    }

    pub(super) fn wake(&self) {
        self.wake.notify_one();
    }

    pub(super) fn stop(&self) {
        self.lock().stop = true;
        self.wake();
    }

    pub(super) fn poll(&self) {
        self.lock().poll = true;
        self.wake();
    }

    /// Requests the removal of the unused directories of a store.
    pub(super) fn remove(&self, retired: Arc<Retired>) {
        self.lock().removals.push(retired);
        self.wake();
    }

    /// Waits up to `pause` for a request, then takes all pending requests.
    pub(super) fn take(&self, pause: Duration) -> Calls {
        let idle = |calls: &mut Calls| !calls.stop && !calls.poll && calls.removals.is_empty();
        let (mut calls, _) = self.wake.wait_timeout_while(self.lock(), pause, idle).unpoisoned();
        let Calls { stop, poll, removals } = &mut *calls;
        // A stop request is never cleared.
        Calls { stop: *stop, poll: std::mem::take(poll), removals: std::mem::take(removals) }
    }
}
