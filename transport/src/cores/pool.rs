//! The ready queue, the threads that run its tasks, and the monitor that decides how many threads run.
//!
//! A task that becomes ready wakes a thread only if none is working. The monitor checks the queue every few
//! milliseconds. If no task was dequeued since the last check, the working threads are considered blocked and
//! another thread takes over. If a task has been waiting since the last check, one more thread is added, up
//! to [`Settings::parallel`].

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

/// Interval between monitor checks while there is work.
const BUSY_INTERVAL: Duration = Duration::from_millis(2);
/// Maximum interval between monitor checks. A blocking task delays the others by up to this plus
/// [`BUSY_INTERVAL`].
const IDLE_INTERVAL: Duration = Duration::from_millis(32);
/// How long a monitor sleeps if no task wakes it.
const LONGEST_SLEEP: Duration = Duration::from_secs(3600);
/// A thread exits after being idle this long, unless it is the last idle thread.
const KEEP_IDLE: Duration = Duration::from_secs(10);

/// What differs between pools.
#[derive(Debug, Clone, Copy)]
pub(super) struct Settings {
    /// The name of the threads.
    pub(super) name: &'static str,
    /// Maximum number of working threads.
    pub(super) parallel: usize,
    /// Maximum number of threads, including blocked ones.
    pub(super) max_threads: usize,
    pub(super) monitoring: Monitoring,
}

/// What the monitor does while the pool is idle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Monitoring {
    /// It slows down to [`IDLE_INTERVAL`], and sleeps only after one of those without a task. For tasks that
    /// rarely block.
    Polling,
    /// It sleeps until a task wakes it, so a blocking task is always detected within two [`BUSY_INTERVAL`]s.
    OnDemand,
}

/// Runs tasks until the process exits.
#[derive(Debug)]
pub(super) struct Pool {
    state: Mutex<State>,
    /// Provides timers to the tasks.
    runtime: Handle,
    settings: Settings,
}

#[derive(Debug, Default)]
struct State {
    ready: VecDeque<Runnable>,
    /// Number of tasks dequeued from `ready` so far.
    taken: u64,
    /// Threads that were woken but have not checked the queue yet.
    waking: usize,
    /// Threads that are running a task and will dequeue the next one.
    working: usize,
    /// Threads that are running a task and are considered blocked.
    blocked: usize,
    /// Incremented when the working threads are declared blocked, so that each of them can detect it.
    takeovers: u64,
    /// Idle threads. The last one is woken first, because its memory is still in the CPU cache.
    idle: Vec<Thread>,
    /// The monitor, while it sleeps until the next task.
    sleeping_monitor: Option<Thread>,
}

impl Pool {
    pub(super) fn start(runtime: Handle, settings: Settings) -> io::Result<Arc<Pool>> {
        let pool = Arc::new(Pool { state: Mutex::default(), runtime, settings });
        let monitored = pool.clone();
        thread::Builder::new()
            .name(format!("{}-monitor", settings.name))
            .spawn(move || monitored.monitor())?;
        Ok(pool)
    }

    /// Spawns a task and runs it to completion.
    pub(super) fn spawn(self: &Arc<Self>, task: BoxFuture<'static, ()>) {
        self.schedule([self.runnable(task)]);
    }

    /// Spawns several tasks, and wakes a thread only after all of them are queued.
    pub(super) fn spawn_all(self: &Arc<Self>, tasks: impl Iterator<Item = BoxFuture<'static, ()>>) {
        self.schedule(tasks.map(|task| self.runnable(task)));
    }

    fn runnable(self: &Arc<Self>, task: BoxFuture<'static, ()>) -> Runnable {
        let pool = self.clone();
        let (runnable, task) = async_task::spawn(task, move |runnable| pool.schedule([runnable]));
        task.detach();
        runnable
    }

    pub(super) fn has_blocked_thread(&self) -> bool {
        self.lock().blocked > 0
    }

    #[cfg(test)]
    pub(super) fn is_monitor_sleeping(&self) -> bool {
        self.lock().sleeping_monitor.is_some()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unpoisoned()
    }

    fn schedule(self: &Arc<Self>, runnables: impl IntoIterator<Item = Runnable>) {
        let mut state = self.lock();
        state.ready.extend(runnables);
        let monitor = state.sleeping_monitor.take();
        match state.working + state.waking {
            0 => self.wake(state),
            _ => drop(state),
        }
        if let Some(monitor) = monitor {
            monitor.unpark();
        }
    }

    /// Wakes or starts one more thread.
    fn wake(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        if state.waking + state.working + state.blocked >= self.settings.max_threads {
            // A thread that returns from a blocking task continues with the queue.
            return;
        }
        state.waking += 1;
        let idle = state.idle.pop();
        drop(state);
        if let Some(thread) = idle {
            return thread.unpark();
        }
        let pool = self.clone();
        if let Err(error) =
            thread::Builder::new().name(self.settings.name.to_owned()).spawn(move || pool.run())
        {
            // The monitor will retry.
            self.lock().waking -= 1;
            tracing::debug!(%error, pool = self.settings.name, "failed to start another core thread");
        }
    }

    /// Main loop of a thread.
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

    /// Waits to be woken; returns `None` if this thread is no longer needed.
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

    /// Main loop of the monitor thread.
    fn monitor(self: &Arc<Self>) {
        let (mut interval, mut taken, mut queued) = (BUSY_INTERVAL, 0, 0);
        loop {
            thread::park_timeout(interval);
            let mut state = self.lock();
            let is_idle = state.taken == taken && state.ready.is_empty();
            let is_busy = state.working > 0;
            interval = match self.settings.monitoring {
                Monitoring::Polling if interval == LONGEST_SLEEP => IDLE_INTERVAL,
                Monitoring::Polling if is_idle && !is_busy && interval == IDLE_INTERVAL => LONGEST_SLEEP,
                Monitoring::Polling if !is_busy => (interval * 2).min(IDLE_INTERVAL),
                Monitoring::OnDemand if is_idle => LONGEST_SLEEP,
                _ => BUSY_INTERVAL,
            };
            state.sleeping_monitor = (interval == LONGEST_SLEEP).then(thread::current);
            if is_busy && state.taken == taken {
                state.blocked += std::mem::take(&mut state.working);
                state.takeovers += 1;
            }
            let has_waited = state.taken < queued;
            (taken, queued) = (state.taken, state.taken + state.ready.len() as u64);
            let wanted =
                if has_waited { self.settings.parallel } else { usize::from(!state.ready.is_empty()) };
            if state.waking == 0 && state.working < wanted {
                self.wake(state);
            }
        }
    }
}
