//! The runtime of a simulated process: the [`scheduler`], with the clocks and lifetime of a [`Life`].

use std::future::Future;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use odgm_shard_server::cluster::{Replication, ShardRecord};
use odgm_shard_server::replication::{Opened, ReplicaParts, ShardFactory};
use odgm_shard_server::runtime::{JoinError, Runtime, ntp64};
use odgm_transport::timer::{BoxFuture, Timer};
use openraft_rt::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::{TokioMpsc, TokioMutex, TokioOneshot};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::sync::oneshot;

use super::life::{self, Life};
use super::scheduler::{self, Sleep};
use super::watch::OrderedWatch;
use super::world;

/// Start time of every simulation: 2026-01-01, in seconds since the Unix epoch.
pub(crate) const START_UNIX_SECS: u64 = 1_767_225_600;
const MILLION: u64 = 1_000_000;
/// Offset of the clocks, so that a timeout can be subtracted from an early instant.
const DAY: Duration = Duration::from_secs(86_400);

/// A single-threaded runtime on virtual time. A thread has at most one at a time.
#[derive(Debug)]
pub struct SimulatedRuntime(());

impl SimulatedRuntime {
    /// Creates a runtime whose world is determined by `seed`.
    pub fn with_seed(seed: u64) -> Self {
        world::begin(seed);
        SimulatedRuntime(())
    }

    /// Returns how often the tasks of this world were polled.
    pub fn polls() -> u64 {
        world::trace().1
    }

    /// Returns the timer for networks and links that belong to no process.
    pub fn timer() -> Arc<dyn Timer> {
        Arc::new(LifeTimer(None))
    }

    /// Calls [`ShardFactory::open`] from this crate, so that its tests do not compile openraft again.
    #[inline(never)]
    pub fn open_replica(
        factory: &ShardFactory<Self>,
        kind: Replication,
        parts: ReplicaParts,
        shard: ShardRecord,
    ) -> BoxFuture<'static, odgm_shard_server::Result<Opened<Self>>> {
        factory.open(kind, parts, shard)
    }
}

impl Drop for SimulatedRuntime {
    fn drop(&mut self) {
        scheduler::reset();
    }
}

fn rate() -> u64 {
    Life::current().map_or(MILLION, |life| life.rate())
}

fn scaled(duration: Duration, by: u64, of: u64) -> Duration {
    let nanos = duration.as_nanos() * u128::from(by) / u128::from(of);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// Converts a span on the clock of the current process to true time, rounding up.
fn true_duration(span: Duration) -> Duration {
    match rate() {
        MILLION => span,
        rate => scaled(span, MILLION, rate) + Duration::from_nanos(1),
    }
}

/// An instant of the monotonic clock of a process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LifeInstant(Duration);

impl openraft_rt::Instant for LifeInstant {
    fn now() -> Self {
        let lost = Life::current().map_or(Duration::ZERO, |life| life.lost_monotonic_time());
        LifeInstant(scaled(world::now() + DAY - lost, rate(), MILLION))
    }

    fn checked_add(&self, span: Duration) -> Option<Self> {
        self.0.checked_add(span).map(LifeInstant)
    }

    fn checked_sub(&self, span: Duration) -> Option<Self> {
        self.0.checked_sub(span).map(LifeInstant)
    }
}

impl fmt::Debug for LifeInstant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0.saturating_sub(DAY))
    }
}

impl Add<Duration> for LifeInstant {
    type Output = Self;
    fn add(self, span: Duration) -> Self {
        LifeInstant(self.0.saturating_add(span))
    }
}

impl AddAssign<Duration> for LifeInstant {
    fn add_assign(&mut self, span: Duration) {
        *self = *self + span;
    }
}

impl Sub<Duration> for LifeInstant {
    type Output = Self;
    fn sub(self, span: Duration) -> Self {
        LifeInstant(self.0.saturating_sub(span))
    }
}

impl SubAssign<Duration> for LifeInstant {
    fn sub_assign(&mut self, span: Duration) {
        *self = *self - span;
    }
}

impl Sub for LifeInstant {
    type Output = Duration;
    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// A handle that waits for a task.
#[derive(Debug)]
pub struct JoinHandle<T>(oneshot::Receiver<T>);

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        // A panic of the task is reported by its life.
        Pin::new(&mut self.0).poll(context).map_err(|_| JoinError::Cancelled)
    }
}

/// A future with a deadline.
#[derive(Debug)]
pub struct Timeout<F> {
    future: Pin<Box<F>>,
    deadline: Sleep,
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, io::ErrorKind>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.future.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending => {
                Pin::new(&mut self.deadline).poll(context).map(|()| Err(io::ErrorKind::TimedOut))
            }
        }
    }
}

impl AsyncRuntime for SimulatedRuntime {
    type JoinError = JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = LifeInstant;
    type TimeoutError = io::ErrorKind;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = SmallRng;

    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        let (done, result) = oneshot::channel();
        let task = async move {
            // If the handle was dropped, the result is not needed.
            let _ = done.send(future.await);
        };
        life::spawn(Life::current(), Box::pin(task));
        JoinHandle(result)
    }

    fn sleep(duration: Duration) -> Sleep {
        scheduler::sleep(true_duration(duration))
    }

    fn sleep_until(deadline: LifeInstant) -> Sleep {
        Self::sleep(deadline - <LifeInstant as openraft_rt::Instant>::now())
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Timeout<F> {
        Timeout { future: Box::pin(future), deadline: Self::sleep(duration) }
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: LifeInstant, future: F) -> Timeout<F> {
        Self::timeout(deadline - <LifeInstant as openraft_rt::Instant>::now(), future)
    }

    fn is_panic(error: &JoinError) -> bool {
        *error == JoinError::Panicked
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        SmallRng::seed_from_u64(world::random())
    }

    type Mpsc = TokioMpsc;
    type Watch = OrderedWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn new(_threads: usize) -> Self {
        Self::with_seed(0)
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        scheduler::block_on(future)
    }

    async fn spawn_blocking<F, T>(call: F) -> Result<T, io::Error>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        Ok(<Self as Runtime>::blocking(call).await)
    }
}

impl Runtime for SimulatedRuntime {
    fn wall_clock() -> u64 {
        let offset = Life::current().map_or(0, |life| life.wall_offset());
        let since = scaled(world::now(), rate(), MILLION) + Duration::from_secs(START_UNIX_SECS);
        let distance = Duration::from_nanos(offset.unsigned_abs());
        ntp64(if offset < 0 { since.saturating_sub(distance) } else { since + distance })
    }

    fn uptime() -> Duration {
        let lost = Life::current().map_or(Duration::ZERO, |life| life.lost_uptime());
        scaled(world::now() + DAY - lost, rate(), MILLION)
    }

    fn random() -> u64 {
        world::random()
    }

    async fn blocking<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
        on_thread(life::disk_responds(), call).await
    }

    async fn blocking_on_network<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
        on_thread(std::future::ready(()), call).await
    }
}

/// The timer of the links and sessions of a process, or of the world.
#[derive(Debug, Clone)]
pub(crate) struct LifeTimer(pub(crate) Option<Arc<Life>>);

impl Timer for LifeTimer {
    fn now(&self) -> Duration {
        world::now()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(scheduler::sleep(duration))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        life::spawn(self.0.clone(), task);
    }
}

/// Runs to completion even if the caller stops waiting, like a thread.
async fn on_thread<T: Send + 'static>(
    ready: impl Future<Output = ()> + Send + 'static,
    call: impl FnOnce() -> T + Send + 'static,
) -> T {
    let pause = Duration::from_micros(world::between(1, 200));
    let handle = SimulatedRuntime::spawn(async move {
        scheduler::sleep(pause).await;
        ready.await;
        call()
    });
    match handle.await {
        Ok(value) => value,
        // Either the call panicked, which its life has recorded, or the life has ended and this future is
        // never polled again.
        Err(_) => std::future::pending().await,
    }
}
