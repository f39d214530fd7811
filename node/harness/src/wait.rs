//! Waits for a condition instead of a fixed time.

use std::time::{Duration, Instant};

/// The general timeout, long enough for a heavily loaded machine.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// Returns the pause before the next check of a wait that began at `start`. It grows, because each check takes
/// processor time from the nodes of all running tests.
pub(crate) fn pause(start: Instant) -> Duration {
    (start.elapsed() / 5).clamp(Duration::from_millis(20), Duration::from_millis(250))
}

/// Blocks until `holds` returns true, for at most [`DEADLINE`].
///
/// # Panics
/// Panics on timeout; `what` describes the awaited condition.
#[track_caller]
pub fn until(what: &str, holds: impl FnMut() -> bool) {
    within(DEADLINE, what, holds);
}

/// Like [`until`], with a custom timeout.
///
/// # Panics
/// See [`until`].
#[track_caller]
pub fn within(limit: Duration, what: &str, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < limit, "timed out after {limit:?} waiting until: {what}");
        std::thread::park_timeout(pause(start));
    }
}

/// Like [`until`], for an asynchronous condition.
///
/// # Panics
/// See [`until`].
pub async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    while !holds().await {
        assert!(start.elapsed() < DEADLINE, "timed out after {DEADLINE:?} waiting until: {what}");
        tokio::time::sleep(pause(start)).await;
    }
}
