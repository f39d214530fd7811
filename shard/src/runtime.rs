//! The one runtime trait that all async code of this crate takes: [`CoreRuntime`] in a node, a simulated one
//! under test, so that everything runs from one seed.

mod channel;
mod core;

use std::future::Future;
use std::time::Duration;

use openraft_rt::AsyncRuntime;
use tokio::runtime::RuntimeFlavor;

pub use self::core::{CoreRuntime, JoinError, JoinHandle};

/// What may pass between two looks at clocks that are taken for one.
const ONE_MOMENT: Duration = Duration::from_millis(50);

/// An async runtime with a wall clock and a place for calls that wait for the disk.
pub trait Runtime: AsyncRuntime + Send + Sync {
    /// Wall-clock time as NTP64: seconds since the Unix epoch in the upper 32 bits, their fraction in
    /// the lower. May jump.
    fn wall_clock() -> u64;

    /// Time since a moment of the machine's own: it never jumps, and goes on while the machine sleeps, which timers
    /// and instants do not.
    fn uptime() -> Duration;

    /// Both clocks at one moment.
    fn clocks() -> (u64, Duration) {
        loop {
            let (before, wall, uptime) = (Self::uptime(), Self::wall_clock(), Self::uptime());
            // Else this thread stood still between them, and one of them would seem to have stepped.
            if uptime.saturating_sub(before) <= ONE_MOMENT {
                return (wall, uptime);
            }
        }
    }

    /// A random number, for names that must differ.
    fn random() -> u64;

    /// Runs a call that may wait for the disk off the threads that carry timers.
    fn blocking<T: Send + 'static>(
        call: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + Send;

    /// As [`Runtime::blocking`], for a short call that mostly finds what it needs in memory.
    fn seldom_blocking<T: Send + 'static>(
        call: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + Send {
        Self::blocking(call)
    }

    /// Runs a call that may now and then wait for the disk where its task is: at once, with no other thread to be
    /// woken first. Other tasks go on elsewhere; what the same task has under way waits for the call.
    fn in_place<T: Send + 'static>(
        call: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + Send {
        Self::blocking(call)
    }
}

/// The time until the next whole second of the machine. Idle shards sleep until then: so they share one wake of a thread.
pub(crate) fn until_next_second<R: Runtime>() -> Duration {
    Duration::from_secs(1) - Duration::new(0, R::uptime().subsec_nanos())
}

/// On Linux the monotonic clock stands still while the machine sleeps; elsewhere there is no other.
#[cfg(any(target_os = "linux", target_os = "android"))]
const UPTIME: rustix::time::ClockId = rustix::time::ClockId::Boottime;
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const UPTIME: rustix::time::ClockId = rustix::time::ClockId::Monotonic;

/// Runs everything on the caller's tokio runtime.
pub type TokioRuntime = openraft_rt_tokio::TokioRuntime;

impl Runtime for TokioRuntime {
    #[expect(clippy::disallowed_methods, reason = "this is the replacement that clippy.toml names")]
    fn wall_clock() -> u64 {
        let since_epoch =
            std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        ntp64(since_epoch)
    }

    fn uptime() -> Duration {
        let now = rustix::time::clock_gettime(UPTIME);
        Duration::new(u64::try_from(now.tv_sec).unwrap_or(0), u32::try_from(now.tv_nsec).unwrap_or(0))
    }

    fn random() -> u64 {
        rand::random()
    }

    async fn blocking<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
        match tokio::task::spawn_blocking(call).await {
            Ok(value) => value,
            Err(failed) => match failed.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                // The runtime ends and drops whoever waits.
                Err(_) => std::future::pending().await,
            },
        }
    }

    async fn in_place<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
        match tokio::runtime::Handle::current().runtime_flavor() {
            RuntimeFlavor::MultiThread => tokio::task::block_in_place(call),
            // Its one thread carries the timers, too.
            _ => Self::blocking(call).await,
        }
    }
}

/// A duration since the Unix epoch as NTP64.
pub fn ntp64(since_epoch: Duration) -> u64 {
    let fraction = (u64::from(since_epoch.subsec_nanos()) << 32) / 1_000_000_000;
    (since_epoch.as_secs() << 32) | fraction
}

/// Milliseconds since the Unix epoch of an NTP64 time.
pub fn unix_ms(ntp64: u64) -> u64 {
    (ntp64 >> 32) * 1000 + (((ntp64 & 0xffff_ffff) * 1000) >> 32)
}
