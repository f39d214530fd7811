//! The lifetime of a simulated process: its tasks, its clocks, and how it is frozen and killed.
//!
//! A task inherits the life of the task that spawns it. When a life is killed, its tasks are dropped
//! immediately and never run again, as after SIGKILL. While it is frozen, none of its tasks is polled. Tasks
//! without a life belong to the world: the network, the clients and the faults.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::timer::BoxFuture;

use super::{scheduler, world};

thread_local! {
    static CURRENT: RefCell<Option<Arc<Life>>> = const { RefCell::new(None) };
}

/// A process from start to exit.
#[derive(Debug)]
pub(crate) struct Life {
    /// Clock rate, in millionths of the true rate.
    rate: u64,
    state: Mutex<State>,
    stops: Mutex<Stops>,
}

/// Which clocks stop while a process is suspended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stopped {
    /// As when a machine sleeps.
    MonotonicClock,
    /// The uptime stops as well, as when a virtual machine is paused.
    AllClocks,
}

/// The true time that the clocks of a process have not counted.
#[derive(Debug, Default, Clone, Copy)]
struct Stops {
    monotonic: Duration,
    uptime: Duration,
    /// The suspension in progress and its start time.
    present: Option<(Stopped, Duration)>,
}

impl Stops {
    /// Returns the totals including the current suspension up to now.
    fn until_now(mut self) -> Stops {
        if let Some((stopped, since)) = self.present.take() {
            let span = world::now() - since;
            self.monotonic += span;
            if stopped == Stopped::AllClocks {
                self.uptime += span;
            }
        }
        self
    }
}

#[derive(Default)]
struct State {
    ended: bool,
    frozen: bool,
    disk_hangs: bool,
    /// Wall clock offset, in nanoseconds.
    wall_offset: i64,
    next: u64,
    tasks: BTreeMap<u64, Arc<Mutex<Slot>>>,
    /// Wakers of the tasks that became ready while the process was frozen.
    held: Vec<Waker>,
    panics: Vec<String>,
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("State").field("tasks", &self.tasks.len()).finish_non_exhaustive()
    }
}

#[derive(Default)]
struct Slot {
    future: Option<BoxFuture<'static, ()>>,
    waker: Option<Waker>,
}

impl Life {
    /// Creates a process whose clocks run at `rate` millionths of the true rate, with the given wall clock
    /// offset.
    pub(crate) fn new(rate: u64, wall_offset: i64) -> Arc<Self> {
        Arc::new(Life {
            rate,
            state: Mutex::new(State { wall_offset, ..State::default() }),
            stops: Mutex::default(),
        })
    }

    /// Returns the life of the running task, or `None` in a task of the world.
    pub(crate) fn current() -> Option<Arc<Life>> {
        CURRENT.with_borrow(Clone::clone)
    }

    /// Runs `call` in the context of this life.
    pub(crate) fn enter<T>(self: &Arc<Self>, call: impl FnOnce() -> T) -> T {
        within(Some(self.clone()), call)
    }

    pub(crate) fn rate(&self) -> u64 {
        self.rate
    }

    pub(crate) fn wall_offset(&self) -> i64 {
        self.state.lock().unpoisoned().wall_offset
    }

    /// Sets the wall clock offset.
    pub(crate) fn set_wall_offset(&self, offset: i64) {
        self.state.lock().unpoisoned().wall_offset = offset;
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.state.lock().unpoisoned().frozen
    }

    pub(crate) fn disk_hangs(&self) -> bool {
        self.state.lock().unpoisoned().disk_hangs
    }

    /// While the disk hangs, no log write and no blocking call completes.
    pub(crate) fn set_disk_hangs(&self, hangs: bool) {
        self.state.lock().unpoisoned().disk_hangs = hangs;
    }

    /// Takes the panic messages of the tasks so far.
    pub(crate) fn take_panics(&self) -> Vec<String> {
        std::mem::take(&mut self.state.lock().unpoisoned().panics)
    }

    /// Stops all tasks until [`Life::thaw`].
    pub(crate) fn freeze(&self) {
        self.state.lock().unpoisoned().frozen = true;
    }

    /// Like [`Life::freeze`], but also stops clocks. Timers follow the true time, so they may fire early by
    /// the clock of the process.
    pub(crate) fn suspend(&self, stopped: Stopped) {
        self.freeze();
        self.stops.lock().unpoisoned().present.get_or_insert_with(|| (stopped, world::now()));
    }

    /// Returns the true time that the monotonic clock has not counted.
    pub(crate) fn lost_monotonic_time(&self) -> Duration {
        self.stops.lock().unpoisoned().until_now().monotonic
    }

    /// Returns the true time that the uptime has not counted.
    pub(crate) fn lost_uptime(&self) -> Duration {
        self.stops.lock().unpoisoned().until_now().uptime
    }

    pub(crate) fn thaw(&self) {
        {
            let mut stops = self.stops.lock().unpoisoned();
            *stops = stops.until_now();
        }
        let held = {
            let mut state = self.state.lock().unpoisoned();
            state.frozen = false;
            std::mem::take(&mut state.held)
        };
        held.into_iter().for_each(Waker::wake);
    }

    /// Drops all tasks. Must not be called from one of them.
    pub(crate) fn kill(self: &Arc<Self>) {
        let tasks = {
            let mut state = self.state.lock().unpoisoned();
            state.ended = true;
            state.held.clear();
            std::mem::take(&mut state.tasks)
        };
        for slot in tasks.into_values() {
            let (future, waker) = {
                let mut slot = slot.lock().unpoisoned();
                (slot.future.take(), slot.waker.take())
            };
            // Drop within this life: a destructor may spawn a task, which must not outlive the process.
            self.enter(|| drop(future));
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }
}

/// Runs `call` with the clocks of a life. The network and the faults call into a process this way, because an
/// instant of the world is meaningless to a process whose clock has a different rate.
pub(crate) fn within<T>(life: Option<Arc<Life>>, call: impl FnOnce() -> T) -> T {
    let before = CURRENT.replace(life);
    let result = call();
    CURRENT.set(before);
    result
}

/// Waits while the disk of the current process hangs.
pub(crate) async fn disk_responds() {
    while Life::current().is_some_and(|life| life.disk_hangs()) {
        scheduler::sleep(Duration::from_millis(100)).await;
    }
}

/// Spawns a task that belongs to `life`.
pub(crate) fn spawn(life: Option<Arc<Life>>, future: BoxFuture<'static, ()>) {
    let number = world::next_task();
    let slot = Arc::new(Mutex::new(Slot { future: Some(future), waker: None }));
    let mut id = 0;
    if let Some(life) = &life {
        let mut state = life.state.lock().unpoisoned();
        if state.ended {
            drop(state);
            return;
        }
        id = state.next;
        state.next += 1;
        state.tasks.insert(id, slot.clone());
    }
    scheduler::spawn(Box::pin(Task { number, id, life, slot }));
}

struct Task {
    number: u64,
    id: u64,
    life: Option<Arc<Life>>,
    slot: Arc<Mutex<Slot>>,
}

impl Future for Task {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if let Some(life) = &self.life {
            let mut state = life.state.lock().unpoisoned();
            if state.frozen && !state.ended {
                state.held.push(context.waker().clone());
                return Poll::Pending;
            }
        }
        let Some(mut future) = self.slot.lock().unpoisoned().future.take() else { return Poll::Ready(()) };
        world::polled(self.number);
        let polled = within(self.life.clone(), || {
            let polled = std::panic::catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context)));
            if !matches!(polled, Ok(Poll::Pending)) {
                drop(std::panic::catch_unwind(AssertUnwindSafe(|| drop(future))));
                return polled;
            }
            let mut slot = self.slot.lock().unpoisoned();
            slot.future = Some(future);
            slot.waker = Some(context.waker().clone());
            polled
        });
        match polled {
            Ok(Poll::Pending) => return Poll::Pending,
            Ok(Poll::Ready(())) => {}
            Err(panic) => {
                let words = panic.downcast_ref::<String>().cloned();
                let words = words.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
                let words = words.unwrap_or_else(|| "panic without a message".to_owned());
                match &self.life {
                    Some(life) => life.state.lock().unpoisoned().panics.push(words),
                    None => std::panic::resume_unwind(panic),
                }
            }
        }
        if let Some(life) = &self.life {
            life.state.lock().unpoisoned().tasks.remove(&self.id);
        }
        Poll::Ready(())
    }
}
