//! State shared by the callers of an on-disk log and its committer: the write queue and the first failure.
//! After a failed write or sync, no further writes are acknowledged.

use std::sync::{Condvar, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use super::Durable;
use super::group::GroupState;
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// Lazy changes are written after this long without an urgent change.
pub(crate) const IDLE: Duration = Duration::from_millis(100);

/// An item queued for the committer.
pub(crate) trait Waiting {
    /// Returns whether the item can be deferred until something else is written.
    fn is_lazy(&self) -> bool;
    /// Returns whether the item closes the log.
    fn closes(&self) -> bool;
    /// Returns the callback to notify of the outcome.
    fn into_durable(self) -> Option<Durable>;
}

/// The write queue, in call order.
#[derive(Debug)]
pub(crate) struct CommitQueue<W> {
    state: Mutex<State<W>>,
    wake: Condvar,
    poisoned: OnceLock<Error>,
}

#[derive(Debug)]
struct State<W> {
    items: Vec<W>,
    /// At least one of `items` is not lazy.
    urgent: bool,
    rest: Rest,
    /// No more items are accepted.
    closed: bool,
    /// The committer stops without writing queued items.
    abandoned: bool,
}

/// The wait state of the committer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rest {
    /// Running; checks the queue again before waiting.
    Awake,
    /// Waiting with a short timeout.
    Nap,
    /// Waiting until notified.
    Sleep,
}

/// The items that the committer drained from the queue.
pub(crate) struct Taken<W> {
    pub items: Vec<W>,
    /// The committer must stop without writing the items.
    pub abandoned: bool,
    /// No more items will follow.
    pub closed: bool,
}

impl<W: Waiting> CommitQueue<W> {
    pub(crate) fn new() -> Self {
        let state =
            State { items: Vec::new(), urgent: false, rest: Rest::Awake, closed: false, abandoned: false };
        CommitQueue { state: Mutex::new(state), wake: Condvar::new(), poisoned: OnceLock::new() }
    }

    fn lock(&self) -> MutexGuard<'_, State<W>> {
        self.state.lock().unpoisoned()
    }

    /// Locks the queue for adding items until the returned guard is dropped.
    ///
    /// # Errors
    /// Fails if the log is closed or poisoned.
    pub(crate) fn intake(&self) -> Result<Intake<'_, W>> {
        let state = self.lock();
        match self.poison() {
            Some(error) => Err(error),
            None if state.closed || state.abandoned => Err(Error::Closed),
            None => Ok(Intake { queue: self, state: Some(state), wakes: false }),
        }
    }

    /// Queues changes of a group whose lock the caller holds; `apply` makes them visible and returns them.
    /// Has no effect if the log rejects writes.
    ///
    /// # Errors
    /// Same as [`CommitQueue::intake`]; also fails if the group was removed.
    pub(crate) fn enqueue<P, X, I: IntoIterator<Item = W>>(
        &self,
        state: &mut GroupState<P, X>,
        apply: impl FnOnce(&mut GroupState<P, X>) -> I,
    ) -> Result<()> {
        if state.removed {
            return Err(Error::NotFound { what: "log group (removed)".to_owned() });
        }
        let mut queue = self.intake()?;
        apply(state).into_iter().for_each(|item| queue.push(item));
        Ok(())
    }

    /// Returns the original error of the first failure.
    pub(crate) fn first_failure(&self) -> Option<Error> {
        self.poisoned.get().cloned()
    }

    /// Returns the first failure as it is reported to later calls.
    pub(crate) fn poison(&self) -> Option<Error> {
        self.poisoned.get().map(|error| Error::Poisoned { cause: error.to_string() })
    }

    /// Poisons the log, so that all pending and later calls fail with the returned error.
    pub(crate) fn fail(&self, error: Error) -> Error {
        tracing::error!(%error, "log failed; no further writes will be acknowledged");
        // Under the lock, so that nothing is queued after the last drain.
        let state = self.lock();
        let _ = self.poisoned.set(error);
        drop(state);
        self.wake.notify_all();
        self.poison().unwrap_or(Error::Closed)
    }

    /// Stops the committer without writing queued items.
    pub(crate) fn abandon(&self) {
        self.lock().abandoned = true;
        self.wake.notify_all();
    }

    /// Drains the queue.
    pub(crate) fn take(&self) -> Taken<W> {
        let mut state = self.lock();
        state.urgent = false;
        Taken { items: std::mem::take(&mut state.items), abandoned: state.abandoned, closed: state.closed }
    }

    /// Waits until there is something to write. Returns `true` if no urgent item arrived within the idle
    /// timeout. The timeout applies only if a lazy item is queued or the log is `unmarked`, i.e. its last
    /// write is not yet recorded as durable on disk.
    pub(crate) fn rest(&self, unmarked: bool) -> bool {
        let mut state = self.lock();
        loop {
            if state.urgent || state.abandoned || self.poisoned.get().is_some() {
                state.rest = Rest::Awake;
                return false;
            }
            if state.items.is_empty() && !unmarked {
                state.rest = Rest::Sleep;
                state = self.wake.wait(state).unpoisoned();
            } else {
                state.rest = Rest::Nap;
                let (rested, timeout) = self.wake.wait_timeout(state, IDLE).unpoisoned();
                state = rested;
                if timeout.timed_out() && !state.urgent {
                    state.rest = Rest::Awake;
                    return true;
                }
            }
        }
    }
}

/// A guard for adding items to the queue. Dropping it wakes the committer.
pub(crate) struct Intake<'a, W: Waiting> {
    queue: &'a CommitQueue<W>,
    /// `None` only during drop.
    state: Option<MutexGuard<'a, State<W>>>,
    wakes: bool,
}

impl<W: Waiting> Intake<'_, W> {
    pub(crate) fn push(&mut self, item: W) {
        let Some(state) = &mut self.state else { return };
        let lazy = item.is_lazy();
        state.urgent |= !lazy;
        state.closed = item.closes();
        state.items.push(item);
        self.wakes |= match state.rest {
            Rest::Awake => false,
            Rest::Nap => !lazy,
            Rest::Sleep => true,
        };
    }
}

impl<W: Waiting> Drop for Intake<'_, W> {
    fn drop(&mut self) {
        self.state = None;
        if self.wakes {
            self.queue.wake.notify_one();
        }
    }
}

/// Fails the callbacks of all items with `error`.
pub(crate) fn refuse<W: Waiting>(items: impl IntoIterator<Item = W>, error: &Error) {
    for durable in items.into_iter().filter_map(W::into_durable) {
        durable(Err(error.clone()));
    }
}
