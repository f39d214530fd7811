//! The core threads of a process, which run the tasks of its shards and links on as few threads as can keep
//! up.
//!
//! A write passes through about twenty tasks, each running for microseconds. Waking a thread costs more than
//! that, and tokio wakes one whenever two tasks are ready. Here a single thread runs all tasks in the order
//! in which they became ready. Another thread joins when tasks queue up, and takes over when a task blocks. A
//! task may therefore call zenoh or the data layer, which rarely block, without a hop to another thread.
//!
//! Timers and calls that are known to block use a tokio runtime that lives as long as the process.
//!
//! Replies to clients are sent by a second pool of the same kind, because a client that does not read blocks the
//! sending thread for many seconds.

mod pool;

use std::io;
use std::num::NonZero;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Runtime};

use self::pool::{Monitoring, Pool, Settings};
use crate::timer::{BoxFuture, Timer};
use crate::unpoisoned::Unpoisoned;

/// A call that takes longer than this is worth a hop to another thread.
const SLOW_CALL: Duration = Duration::from_micros(500);
/// After a slow call, later calls are offloaded to other threads for this multiple of its duration.
const DETOUR_FACTOR: u32 = 8;
const LONGEST_DETOUR: Duration = Duration::from_secs(1);

/// Number of reply threads that may work in parallel even on fewer processors, because they also wait for links.
const MIN_PARALLEL_REPLIES: usize = 4;
/// Maximum number of reply threads while slow clients block them.
const MAX_REPLY_THREADS: usize = 512;

static CORES: OnceLock<Cores> = OnceLock::new();

/// The core threads.
#[derive(Debug)]
pub struct Cores {
    pool: Arc<Pool>,
    replies: Arc<Pool>,
    runtime: Runtime,
    started: Instant,
    /// No call runs on a core thread before this time.
    detour_until: Mutex<Instant>,
}

impl Cores {
    /// Starts the core threads of this process, unless they are already running. A node calls this itself. Its
    /// tasks do not stop with the caller's tokio runtime, so it must be stopped explicitly.
    ///
    /// # Errors
    /// Fails if a thread cannot be started.
    pub fn start() -> io::Result<&'static Cores> {
        static STARTING: Mutex<()> = Mutex::new(());
        let _one = STARTING.lock().unpoisoned();
        if let Some(cores) = CORES.get() {
            return Ok(cores);
        }
        let cores = Cores::new(std::thread::available_parallelism().map_or(1, NonZero::get))?;
        Ok(CORES.get_or_init(|| cores))
    }

    /// Like [`Cores::start`], with the error type of this crate.
    pub(crate) fn for_session() -> crate::Result<&'static Cores> {
        Cores::start()
            .map_err(|error| crate::Error::Session(format!("failed to start the core threads: {error}")))
    }

    /// Returns the core threads of this process, and starts them on first use.
    ///
    /// # Panics
    /// Panics if a thread cannot be started. Call [`Cores::start`] first to handle that error.
    pub fn global() -> &'static Cores {
        CORES.get().unwrap_or_else(|| Cores::start().expect("the process can start a thread"))
    }

    /// Returns the core threads of this process, if they were started.
    pub fn running() -> Option<&'static Cores> {
        CORES.get()
    }

    fn new(processors: usize) -> io::Result<Cores> {
        // zenoh refuses to be called within a current-thread runtime.
        let runtime =
            Builder::new_multi_thread().worker_threads(1).thread_name("core-waits").enable_time().build()?;
        let core = Settings {
            name: "core",
            parallel: processors,
            max_threads: usize::MAX,
            monitoring: Monitoring::Polling,
        };
        let reply = Settings {
            name: "reply",
            parallel: processors.max(MIN_PARALLEL_REPLIES),
            max_threads: MAX_REPLY_THREADS,
            monitoring: Monitoring::OnDemand,
        };
        let start = |settings| Pool::start(runtime.handle().clone(), settings);
        match start(reply).and_then(|replies| Ok((replies, start(core)?))) {
            Ok((replies, pool)) => {
                let started = Instant::now();
                Ok(Cores { pool, replies, runtime, started, detour_until: Mutex::new(started) })
            }
            Err(error) => {
                runtime.shutdown_background();
                Err(error)
            }
        }
    }

    /// Runs a call that rarely blocks, after the tasks that are currently ready. While such calls do block or
    /// are slow, they run concurrently on other threads, so a hung disk delays the tasks once rather than
    /// once per call.
    pub fn call(&'static self, call: Box<dyn FnOnce() + Send>) {
        self.pool.spawn(Box::pin(async move {
            let begun = Instant::now();
            if self.pool.has_blocked_thread() || begun < *self.detour_until() {
                return drop(self.runtime.spawn_blocking(call));
            }
            call();
            let took = begun.elapsed();
            if took > SLOW_CALL {
                *self.detour_until() = begun + took + (took * DETOUR_FACTOR).min(LONGEST_DETOUR);
            }
        }));
    }

    /// Starts tasks in order on the reply threads, where they may block without delaying the core threads.
    pub(crate) fn spawn_replies(&self, tasks: impl Iterator<Item = BoxFuture<'static, ()>>) {
        self.replies.spawn_all(tasks);
    }

    fn detour_until(&self) -> MutexGuard<'_, Instant> {
        self.detour_until.lock().unpoisoned()
    }
}

impl Timer for &'static Cores {
    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let _guard = self.runtime.enter();
        Box::pin(tokio::time::sleep(duration))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.pool.spawn(task);
    }

    fn tasks_may_block(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Barrier, mpsc};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Returns core threads for a single processor, separate from those of the process.
    fn cores() -> &'static Cores {
        Box::leak(Box::new(Cores::new(1).unwrap()))
    }

    fn thread_name() -> String {
        std::thread::current().name().unwrap().to_owned()
    }

    /// Returns the name of the thread that a call runs on.
    fn thread_of_call(cores: &'static Cores) -> String {
        let (tell, told) = mpsc::channel();
        cores.call(Box::new(move || tell.send(thread_name()).unwrap()));
        told.recv_timeout(TIMEOUT).unwrap()
    }

    #[test]
    fn tasks_and_timers_continue_while_other_tasks_block() {
        let (cores, all, (tell, told)) = (cores(), Arc::new(Barrier::new(8)), mpsc::channel());
        for _ in 0..8 {
            let (all, tell) = (all.clone(), tell.clone());
            cores.spawn(Box::pin(async move {
                tokio::time::sleep(Duration::from_millis(1)).await;
                all.wait();
                tell.send(()).unwrap();
            }));
        }
        (0..8).for_each(|_| told.recv_timeout(TIMEOUT).unwrap());
    }

    #[test]
    fn calls_leave_the_core_threads_while_one_blocks_and_come_back() {
        let (cores, (release, released), (tell, told)) = (cores(), mpsc::channel::<()>(), mpsc::channel());
        cores.spawn(Box::pin(async move {
            tell.send(()).unwrap();
            released.recv().unwrap_err();
        }));
        told.recv_timeout(TIMEOUT).unwrap();
        assert_eq!(thread_of_call(cores), "core-waits");
        drop(release);
        let since = Instant::now();
        while thread_of_call(cores) != "core" {
            assert!(since.elapsed() < TIMEOUT);
        }
    }

    #[test]
    fn blocked_replies_delay_neither_other_replies_nor_the_core_threads() {
        const BLOCKED: usize = 3 * MIN_PARALLEL_REPLIES;
        let (cores, all, (tell, told)) = (cores(), Arc::new(Barrier::new(BLOCKED + 1)), mpsc::channel());
        for _ in 0..2 {
            let since = Instant::now();
            while !cores.replies.is_monitor_sleeping() {
                assert!(since.elapsed() < TIMEOUT);
                std::thread::park_timeout(Duration::from_millis(1));
            }
            cores.spawn_replies((0..BLOCKED).map(|_| -> BoxFuture<'static, ()> {
                let (all, tell) = (all.clone(), tell.clone());
                Box::pin(async move {
                    tell.send(thread_name()).unwrap();
                    all.wait();
                })
            }));
            (0..BLOCKED).for_each(|_| assert_eq!(told.recv_timeout(TIMEOUT).unwrap(), "reply"));
            assert!(!cores.pool.has_blocked_thread());
            all.wait();
        }
    }

    #[test]
    fn no_task_is_left_waiting_whichever_thread_wakes_it() {
        let cores = cores();
        std::thread::scope(|threads| {
            for _ in 0..4 {
                threads.spawn(|| {
                    let ((ask, mut asked), (tell, told)) =
                        (tokio::sync::mpsc::unbounded_channel(), mpsc::channel());
                    cores.spawn(Box::pin(async move {
                        while let Some(number) = asked.recv().await {
                            tell.send(number).unwrap();
                        }
                    }));
                    for number in 0..2_000 {
                        ask.send(number).unwrap();
                        assert_eq!(told.recv_timeout(TIMEOUT), Ok(number));
                    }
                });
            }
        });
    }
}
