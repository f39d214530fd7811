//! The queue of tasks that are ready, the threads that run them, and the monitor that decides how many threads do.
//!
//! A task that becomes ready wakes a thread only when none is at work. The monitor looks at the queue every few
//! milliseconds. When no task was taken since its last look, the threads at work count as blocked, and another one takes
//! over. When a task has waited since then, one more thread helps, up to one for each processor.

use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use async_task::Runnable;
use tokio::runtime::Handle;

use crate::timer::BoxFuture;
use crate::unpoisoned::Unpoisoned;

/// How often the monitor looks while there is work.
const BUSY_INTERVAL: Duration = Duration::from_millis(2);
/// How often it looks at least. A task that blocks delays the others by this and [`BUSY_INTERVAL`].
const IDLE_INTERVAL: Duration = Duration::from_millis(32);
/// A thread that had no work for so long ends, unless it is the last idle one.
const KEEP_IDLE: Duration = Duration::from_secs(10);

/// Runs tasks, until the process ends.
#[derive(Debug)]
pub(super) struct Pool {
    state: Mutex<State>,
    /// Gives the tasks their timers.
    runtime: Handle,
    processors: usize,
}

#[derive(Debug, Default)]
struct State {
    ready: VecDeque<Runnable>,
    /// How many tasks were taken from `ready` so far.
    taken: u64,
    /// Threads that were woken, and have not looked at the queue yet.
    waking: usize,
    /// Threads that run a task, and will take the next one.
    working: usize,
    /// Threads that run a task, and that nobody waits for any more.
    blocked: usize,
    /// Grows when the working threads become blocked ones: so each of them can tell.
    takeovers: u64,
    /// The last one is woken first: its memory is still in the processor's cache.
    idle: Vec<Thread>,
}

impl Pool {
    pub(super) fn start(runtime: Handle, processors: usize) -> io::Result<Arc<Pool>> {
        let pool = Arc::new(Pool { state: Mutex::default(), runtime, processors });
        let monitored = pool.clone();
        thread::Builder::new().name("core-monitor".to_owned()).spawn(move || monitored.monitor())?;
        Ok(pool)
    }

    /// Runs a task to its end.
    pub(super) fn spawn(self: &Arc<Self>, task: BoxFuture<'static, ()>) {
        let pool = self.clone();
        let (runnable, task) = async_task::spawn(task, move |runnable| pool.schedule(runnable));
        task.detach();
        runnable.schedule();
    }

    pub(super) fn has_blocked_thread(&self) -> bool {
        self.lock().blocked > 0
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    fn schedule(self: &Arc<Self>, runnable: Runnable) {
        let mut state = self.lock();
        state.ready.push_back(runnable);
        if state.working + state.waking == 0 {
            self.wake(state);
        }
    }

    /// Lets one more thread work.
    fn wake(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        state.waking += 1;
        let idle = state.idle.pop();
        drop(state);
        if let Some(thread) = idle {
            return thread.unpark();
        }
        let pool = self.clone();
        if let Err(error) = thread::Builder::new().name("core".to_owned()).spawn(move || pool.run()) {
            // The monitor tries again.
            self.lock().waking -= 1;
            tracing::debug!(%error, "no further core thread");
        }
    }

    /// A core thread.
    fn run(&self) {
        let _timers = self.runtime.enter();
        let mut woken = Some(self.lock());
        while let Some(mut state) = woken {
            state.waking -= 1;
            woken = self.rest(self.work(state));
        }
    }

    /// Runs tasks until none is ready, or another thread has taken over.
    fn work<'a>(&'a self, mut state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        while let Some(runnable) = state.ready.pop_front() {
            state.taken += 1;
            state.working += 1;
            let takeovers = state.takeovers;
            drop(state);
            // The panic hook has reported it, and the task is dropped.
            let _ = catch_unwind(AssertUnwindSafe(|| runnable.run()));
            state = self.lock();
            if state.takeovers == takeovers {
                state.working -= 1;
            } else {
                state.blocked -= 1;
                if state.working + state.waking > 0 {
                    break;
                }
            }
        }
        state
    }

    /// Waits to be woken; `None` when this thread is not needed any more.
    fn rest<'a>(&'a self, mut state: MutexGuard<'a, State>) -> Option<MutexGuard<'a, State>> {
        let (me, since) = (thread::current(), Instant::now());
        state.idle.push(me.clone());
        while let Some(place) = state.idle.iter().rposition(|idle| idle.id() == me.id()) {
            let is_spare = state.idle.len() > 1;
            if is_spare && since.elapsed() >= KEEP_IDLE {
                state.idle.remove(place);
                return None;
            }
            drop(state);
            thread::park_timeout(KEEP_IDLE);
            state = self.lock();
        }
        Some(state)
    }

    /// The monitor's thread.
    fn monitor(self: &Arc<Self>) {
        let (mut interval, mut taken, mut queued) = (BUSY_INTERVAL, 0, 0);
        loop {
            thread::park_timeout(interval);
            let mut state = self.lock();
            let is_busy = state.working > 0;
            interval = if is_busy { BUSY_INTERVAL } else { (interval * 2).min(IDLE_INTERVAL) };
            if is_busy && state.taken == taken {
                state.blocked += std::mem::take(&mut state.working);
                state.takeovers += 1;
            }
            let has_waited = state.taken < queued;
            (taken, queued) = (state.taken, state.taken + state.ready.len() as u64);
            let wanted = if has_waited { self.processors } else { usize::from(!state.ready.is_empty()) };
            if state.waking == 0 && state.working < wanted {
                self.wake(state);
            }
        }
    }
}
