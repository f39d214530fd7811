//! The clock for leases and locks: it cannot be set, and it advances while the machine is suspended.

use std::time::Duration;

use crate::platform::UPTIME_CLOCK;

/// tokio's timers stop during a suspend, so a sleep reads the clock again at this interval.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the time since the machine started.
pub fn now() -> Duration {
    let now = rustix::time::clock_gettime(UPTIME_CLOCK);
    Duration::new(u64::try_from(now.tv_sec).unwrap_or(0), u32::try_from(now.tv_nsec).unwrap_or(0))
}

/// Completes when [`now`] has reached `deadline`.
pub async fn sleep_until(deadline: Duration) {
    while let Some(left) = deadline.checked_sub(now()).filter(|left| !left.is_zero()) {
        tokio::time::sleep(left.min(RECHECK_INTERVAL)).await;
    }
}

/// Sleeps for about `interval`, until a multiple of it. Periodic tasks that use this wake the processor together.
pub async fn pause(interval: Duration) {
    tokio::time::sleep(until_multiple(now(), interval)).await;
}

/// Returns the time until the multiple of `interval` that is nearest to one interval from `now`.
fn until_multiple(now: Duration, interval: Duration) -> Duration {
    let past = (now + interval / 2).as_nanos().checked_rem(interval.as_nanos()).unwrap_or(0);
    interval + interval / 2 - Duration::from_nanos(u64::try_from(past).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_end_together_and_last_at_least_half_an_interval() {
        let pause = |now| until_multiple(Duration::from_millis(now), Duration::from_secs(1)).as_millis();
        assert_eq!([6999, 7000, 7001, 7499, 7500].map(pause), [1001, 1000, 999, 501, 1500]);
    }
}
