//! Runs the tasks of a world on one thread, in virtual time. It knows nothing of processes or their clocks.
//!
//! Tasks run in the order in which they were woken. Those that one poll wakes are ordered by their numbers, because
//! tokio's watch channel wakes its receivers in a random order. When no task is ready, time moves to the next timer.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use odgm_transport::timer::BoxFuture;

thread_local! {
    static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static NEXT_NUMBER: Cell<u64> = const { Cell::new(0) };
    /// The tasks by their numbers, except the one that is being polled.
    static TASKS: RefCell<BTreeMap<u64, BoxFuture<'static, ()>>> = const { RefCell::new(BTreeMap::new()) };
    /// The tasks that were woken since the last poll began.
    static WOKEN: RefCell<Vec<Arc<TaskWaker>>> = const { RefCell::new(Vec::new()) };
    static TIMERS: RefCell<BTreeMap<TimerKey, Waker>> = const { RefCell::new(BTreeMap::new()) };
}

/// The deadline of a timer, and a number that orders timers with the same deadline.
type TimerKey = (Duration, u64);

/// Returns the true time since the world began.
pub(crate) fn now() -> Duration {
    NOW.get()
}

pub(crate) fn spawn(task: BoxFuture<'static, ()>) {
    let number = queue_new_task();
    TASKS.with_borrow_mut(|tasks| tasks.insert(number, task));
}

/// Runs all tasks until `main` completes.
///
/// # Panics
/// If no task is ready and no timer is set.
pub(crate) fn block_on<T>(main: impl Future<Output = T>) -> T {
    let mut main = pin!(main);
    let mut output = None;
    run(&mut |context| main.as_mut().poll(context).map(|value| output = Some(value)));
    output.expect("the main task has completed")
}

/// Drops all tasks, including those that their destructors spawn, and sets the time to zero.
pub(crate) fn reset() {
    while let Some(task) = TASKS.with_borrow_mut(BTreeMap::pop_first) {
        drop(task);
    }
    drop((TIMERS.take(), WOKEN.take()));
    NOW.set(Duration::ZERO);
}

/// Waits for a span of true time, counted from this call.
pub(crate) fn sleep(span: Duration) -> Sleep {
    Sleep((now().saturating_add(span), next_number()))
}

/// Completes at its deadline.
#[derive(Debug)]
pub struct Sleep(TimerKey);

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let (deadline, _) = self.0;
        if now() >= deadline {
            return Poll::Ready(());
        }
        TIMERS.with_borrow_mut(|timers| timers.insert(self.0, context.waker().clone()));
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        TIMERS.with_borrow_mut(|timers| timers.remove(&self.0));
    }
}

fn run(main: &mut dyn FnMut(&mut Context<'_>) -> Poll<()>) {
    let main_number = queue_new_task();
    let mut ready = VecDeque::new();
    loop {
        WOKEN.with_borrow_mut(|woken| {
            woken.sort_unstable_by_key(|task| task.number);
            ready.extend(woken.drain(..));
        });
        let Some(next) = ready.pop_front() else {
            let timer = TIMERS.with_borrow_mut(BTreeMap::pop_first);
            let ((deadline, _), waker) = timer.expect("deadlock: no task is ready and no timer is set");
            NOW.set(deadline);
            waker.wake();
            continue;
        };
        next.is_queued.store(false, Ordering::Relaxed);
        let number = next.number;
        let waker = Waker::from(next);
        let context = &mut Context::from_waker(&waker);
        if number == main_number && main(context).is_ready() {
            return WOKEN.with_borrow_mut(|woken| woken.extend(ready));
        }
        if let Some(mut task) = TASKS.with_borrow_mut(|tasks| tasks.remove(&number))
            && task.as_mut().poll(context).is_pending()
        {
            TASKS.with_borrow_mut(|tasks| tasks.insert(number, task));
        }
    }
}

/// Numbers are never reused on a thread, so a waker or timer of an earlier world affects no later one.
fn next_number() -> u64 {
    NEXT_NUMBER.replace(NEXT_NUMBER.get() + 1)
}

fn queue_new_task() -> u64 {
    let number = next_number();
    Arc::new(TaskWaker { number, is_queued: AtomicBool::new(false) }).wake();
    number
}

struct TaskWaker {
    number: u64,
    is_queued: AtomicBool,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::Relaxed) {
            WOKEN.with_borrow_mut(|woken| woken.push(self));
        }
    }
}
