//! A schedule that all groups of a node share.
//!
//! Work that no client waits for is postponed to the start of the next round. The postponed messages of all groups
//! then share one frame per peer, one sync of the log, and one wakeup of each thread.

use std::time::Duration;

use openraft_rt::Instant;

use crate::runtime::Runtime;

/// Time divided into rounds of equal length.
pub(crate) struct Rounds<R: Runtime> {
    pub(crate) origin: R::Instant,
    pub(crate) length: Duration,
}

impl<R: Runtime> Rounds<R> {
    /// Returns the start of the next round.
    pub(crate) fn next(&self) -> R::Instant {
        let now = R::Instant::now();
        let passed = now.saturating_duration_since(self.origin).as_nanos() % self.length.as_nanos();
        now + (self.length - Duration::from_nanos(u64::try_from(passed).unwrap_or_default()))
    }
}
