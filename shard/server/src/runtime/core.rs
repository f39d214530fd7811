//! The runtime of a node. Tasks run on the core threads of the process. Timers and channels are tokio's.

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use odgm_transport::cores::Cores;
use odgm_transport::timer::{BoxFuture, Timer};
use openraft_rt::{AsyncRuntime, OptionalSend};
use tokio::sync::oneshot;

use super::channel::BoxedChannel;
use super::{Runtime, TokioRuntime};

/// Runs tasks on the [`Cores`] of the process, which start on first use.
#[derive(Debug)]
pub struct CoreRuntime(TokioRuntime);

/// The reason why a task produced no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    /// The task panicked.
    #[error("the task panicked")]
    Panicked,
    /// The task's runtime has shut down.
    #[error("the task was cancelled")]
    Cancelled,
}

/// A handle to the result of a task. The task continues if the handle is dropped.
#[derive(Debug)]
pub struct JoinHandle<T>(oneshot::Receiver<Result<T, JoinError>>);

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll_unpin(context).map(|result| result.unwrap_or(Err(JoinError::Cancelled)))
    }
}

/// Takes a boxed task, so that this function is compiled once per result type rather than once per task.
fn spawn<T: Send + 'static>(task: BoxFuture<'static, T>) -> JoinHandle<T> {
    let (done, result) = oneshot::channel();
    let task: BoxFuture<'static, ()> = Box::pin(async move {
        let result = AssertUnwindSafe(task).catch_unwind().await;
        // The owner may have stopped waiting.
        let _ = done.send(result.map_err(|_| JoinError::Panicked));
    });
    Cores::global().spawn(task);
    JoinHandle(result)
}

/// Executes a call through `run` and waits for its result. A panic in the call is resumed in the caller.
async fn call_by<T: Send + 'static>(
    run: fn(Box<dyn FnOnce() + Send>),
    call: Box<dyn FnOnce() -> T + Send>,
) -> T {
    let (done, result) = oneshot::channel();
    run(Box::new(move || drop(done.send(catch_unwind(AssertUnwindSafe(call))))));
    match result.await {
        Ok(result) => result.unwrap_or_else(|panic| resume_unwind(panic)),
        // The runtime is shutting down and will drop the waiting task.
        Err(_) => std::future::pending().await,
    }
}

fn on_blocking_thread(call: Box<dyn FnOnce() + Send>) {
    drop(tokio::task::spawn_blocking(call));
}

fn on_core_thread(call: Box<dyn FnOnce() + Send>) {
    Cores::global().call(call);
}

impl Runtime for CoreRuntime {
    fn wall_clock() -> u64 {
        TokioRuntime::wall_clock()
    }

    fn uptime() -> Duration {
        TokioRuntime::uptime()
    }

    fn random() -> u64 {
        TokioRuntime::random()
    }

    fn blocking<T: Send + 'static>(
        call: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + Send {
        call_by(on_blocking_thread, Box::new(call))
    }

    fn seldom_blocking<T: Send + 'static>(
        call: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + Send {
        call_by(on_core_thread, Box::new(call))
    }
}

impl AsyncRuntime for CoreRuntime {
    type JoinError = JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = openraft_rt_tokio::TokioInstant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = BoxedChannel;
    type Watch = openraft_rt_tokio::TokioWatch;
    type Oneshot = openraft_rt_tokio::TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = openraft_rt_tokio::TokioMutex<T>;

    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        spawn(Box::pin(future))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &JoinError) -> bool {
        *error == JoinError::Panicked
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        CoreRuntime(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn results_and_panics_reach_their_owner() {
        let calls = CoreRuntime::spawn(async {
            [
                CoreRuntime::blocking(|| 1).await,
                CoreRuntime::seldom_blocking(|| 2).await,
                CoreRuntime::in_place(|| 3).await,
            ]
        });
        assert_eq!(calls.await, Ok([1, 2, 3]));
        let panics =
            CoreRuntime::spawn(async { CoreRuntime::seldom_blocking(|| resume_unwind(Box::new(()))).await });
        assert_eq!(panics.await, Err::<(), _>(JoinError::Panicked));
    }

    #[tokio::test]
    async fn the_first_task_starts_the_core_threads() {
        let thread = CoreRuntime::spawn(async { std::thread::current().name().map(str::to_owned) });
        assert_eq!(thread.await.unwrap().as_deref(), Some("core"));
    }
}
