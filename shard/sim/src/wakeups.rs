//! Puts the tasks that one poll wakes into a fixed order. tokio's watch channel wakes its receivers in a random one.

use std::cell::RefCell;
use std::sync::Arc;
use std::task::{Wake, Waker};

thread_local! {
    /// The tasks that the poll in progress has woken.
    static WOKEN: RefCell<Option<Vec<Arc<Ordered>>>> = const { RefCell::new(None) };
}

struct Ordered {
    task: u64,
    waker: Waker,
}

impl Wake for Ordered {
    fn wake(self: Arc<Self>) {
        if WOKEN.with_borrow_mut(|woken| woken.as_mut().map(|woken| woken.push(self.clone()))).is_none() {
            self.waker.wake_by_ref();
        }
    }
}

/// Returns the waker for the task with this number.
pub(super) fn waker(task: u64, waker: &Waker) -> Waker {
    Arc::new(Ordered { task, waker: waker.clone() }).into()
}

/// Runs one poll, and then wakes the tasks that it has woken, by their numbers.
pub(super) fn in_order<T>(poll: impl FnOnce() -> T) -> T {
    WOKEN.set(Some(Vec::new()));
    let (polled, mut woken) = (poll(), WOKEN.take().unwrap_or_default());
    woken.sort_by_key(|ordered| ordered.task);
    woken.iter().for_each(|ordered| ordered.waker.wake_by_ref());
    polled
}
