//! Time and task abstractions for the transport, backed by the real runtime or by a simulation.

use std::fmt::Debug;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

/// A boxed future, as returned by object-safe traits.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A monotonic clock that can also sleep and spawn tasks.
pub trait Timer: Send + Sync + Debug {
    /// Returns the time since an arbitrary fixed point. Never decreases.
    fn now(&self) -> Duration;
    /// Completes once `duration` has passed.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;
    /// Runs a task to completion.
    fn spawn(&self, task: BoxFuture<'static, ()>);
    /// Returns whether other tasks keep running while one task blocks.
    fn tasks_may_block(&self) -> bool {
        false
    }
}

/// A timer that uses the real clock and spawns on the tokio runtime in which it was created.
#[derive(Debug, Clone)]
pub struct TokioTimer {
    start: tokio::time::Instant,
    runtime: tokio::runtime::Handle,
}

impl TokioTimer {
    /// Creates a timer on the current tokio runtime.
    ///
    /// # Errors
    /// [`crate::Error::Session`] outside of a runtime.
    pub fn current() -> crate::Result<Self> {
        let runtime = tokio::runtime::Handle::try_current()
            .map_err(|error| crate::Error::Session(error.to_string()))?;
        let _guard = runtime.enter();
        Ok(TokioTimer { start: tokio::time::Instant::now(), runtime: runtime.clone() })
    }
}

impl Timer for TokioTimer {
    fn now(&self) -> Duration {
        let _guard = self.runtime.enter();
        self.start.elapsed()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let _guard = self.runtime.enter();
        Box::pin(tokio::time::sleep(duration))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        // Detached: as the trait specifies, a task owns its state and runs to completion.
        drop(self.runtime.spawn(task));
    }
}
