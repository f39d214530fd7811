//! The runtime trait used by all async code in this crate: [`CoreRuntime`] in a node, or a simulated runtime
//! in tests, so that a run is determined by one seed.

mod channel;
mod core;

use std::future::Future;
use std::time::Duration;

use openraft_rt::AsyncRuntime;
use tokio::runtime::RuntimeFlavor;

pub use self::core::{CoreRuntime, JoinError, JoinHandle};

pub use crate::ntp::unix_ms;

/// Maximum gap between two clock readings that are treated as simultaneous.
const MAX_READING_GAP: Duration = Duration::from_millis(50);

/// An async runtime with a wall clock and support for calls that block on disk I/O.
pub trait Runtime: AsyncRuntime + Send + Sync {
    /// Returns the wall-clock time as NTP64: seconds since the Unix epoch in the upper 32 bits, and the
    /// fraction in the lower 32 bits. May jump.
    fn wall_clock() -> u64;

    /// Returns the time since a machine-specific origin. It never jumps and, unlike timers and instants,
    /// advances while the machine is suspended.
    fn uptime() -> Duration;

    /// Reads the wall clock and the uptime at the same moment.
    fn clocks() -> (u64, Duration) {
        loop {
            let (before, wall, uptime) = (Self::uptime(), Self::wall_clock(), Self::uptime());
            // Otherwise the thread was paused between the readings, and one clock would appear to have
            // stepped.
            if uptime.saturating_sub(before) <= MAX_READING_GAP {
                return (wall, uptime);
            }
        }
    }

    /// Returns a random number, for unique ids.
    fn random() -> u64;

    /// Runs a call that may block on disk I/O off the threads that drive timers.
    fn blocking<T: Send + 'static>(
        call: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + Send;

    /// Like [`Runtime::blocking`], for a call that waits for the network and not for the disk.
    fn blocking_on_network<T: Send + 'static>(
        call: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + Send {
        Self::blocking(call)
    }

    /// Like [`Runtime::blocking`], for a short call that is usually served from memory.
    fn seldom_blocking<T: Send + 'static>(
        call: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + Send {
        Self::blocking(call)
    }

    /// Like [`Runtime::seldom_blocking`], but a runtime may block the calling task's thread. Other tasks
    /// continue on other threads; other futures of the same task may have to wait for the call.
    fn in_place<T: Send + 'static>(
        call: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + Send {
        Self::seldom_blocking(call)
    }
}

/// Returns the time until the next whole second of uptime. Idle shards sleep until then, so that they share
/// one thread wakeup.
pub(crate) fn until_next_second<R: Runtime>() -> Duration {
    Duration::from_secs(1) - Duration::new(0, R::uptime().subsec_nanos())
}

/// Runs everything on the caller's tokio runtime. Nodes use [`CoreRuntime`] instead.
pub type TokioRuntime = openraft_rt_tokio::TokioRuntime;

impl Runtime for TokioRuntime {
    #[expect(clippy::disallowed_methods, reason = "this is the replacement that clippy.toml names")]
    fn wall_clock() -> u64 {
        let since_epoch =
            std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        ntp64(since_epoch)
    }

    fn uptime() -> Duration {
        odgm_transport::uptime::now()
    }

    fn random() -> u64 {
        rand::random()
    }

    async fn blocking<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
        match tokio::task::spawn_blocking(call).await {
            Ok(value) => value,
            Err(failed) => match failed.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                // The runtime is shutting down and will drop the waiting task.
                Err(_) => std::future::pending().await,
            },
        }
    }

    async fn in_place<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
        match tokio::runtime::Handle::current().runtime_flavor() {
            RuntimeFlavor::MultiThread => tokio::task::block_in_place(call),
            // The runtime's only thread also drives the timers.
            _ => Self::blocking(call).await,
        }
    }
}

/// Converts a duration since the Unix epoch to NTP64.
pub fn ntp64(since_epoch: Duration) -> u64 {
    let fraction = (u64::from(since_epoch.subsec_nanos()) << 32) / 1_000_000_000;
    (since_epoch.as_secs() << 32) | fraction
}
