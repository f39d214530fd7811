//! The clock for leases and locks: it cannot be set, and it advances while the machine is suspended.

use std::time::Duration;

use rustix::time::ClockId;

/// On Linux the monotonic clock stops while the machine is suspended. Other systems have no alternative to
/// it.
#[cfg(any(target_os = "linux", target_os = "android"))]
const CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const CLOCK: ClockId = ClockId::Monotonic;

/// tokio's timers stop during a suspend, so a sleep reads the clock again at this interval.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the time since the machine started.
pub fn now() -> Duration {
    let now = rustix::time::clock_gettime(CLOCK);
    Duration::new(u64::try_from(now.tv_sec).unwrap_or(0), u32::try_from(now.tv_nsec).unwrap_or(0))
}

/// Completes when [`now`] has reached `deadline`.
pub async fn sleep_until(deadline: Duration) {
    while let Some(left) = deadline.checked_sub(now()).filter(|left| !left.is_zero()) {
        tokio::time::sleep(left.min(RECHECK_INTERVAL)).await;
    }
}
