//! Adapts the requests in flight and their timeout to the link. Reads no clock.

use std::time::Duration;

const MAX_WINDOW: usize = 8;
/// The window grows while requests take less than this, and shrinks when they take twice as long. That bounds the
/// wait of other requests behind the chunks.
const TARGET: Duration = Duration::from_millis(400);
/// The first timeout suffices for a chunk at 256 kbit/s. A repeat would wait behind the first attempt.
const MIN_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_TIMEOUT: Duration = Duration::from_secs(160);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Pace {
    pub(super) window: usize,
    pub(super) timeout: Duration,
}

impl Pace {
    pub(super) const FIRST: Pace = Pace { window: 1, timeout: MIN_TIMEOUT };

    /// Records the duration of a request for a chunk.
    pub(super) fn record(&mut self, took: Duration) {
        if took < TARGET {
            self.window = (self.window + 1).min(MAX_WINDOW);
        } else if took > TARGET * 2 {
            self.window = self.window.div_ceil(2);
        }
        self.timeout = (took * 4).clamp(MIN_TIMEOUT, MAX_TIMEOUT);
    }

    /// Records that a request has failed after some time.
    pub(super) fn back_off(&mut self, took: Duration) {
        *self = Pace { window: 1, timeout: (took * 4).clamp(self.timeout, MAX_TIMEOUT) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pace_follows_a_link_that_becomes_slow_and_fast_again() {
        let mut pace = Pace::FIRST;
        for (chunk_ms, window) in [(5, MAX_WINDOW), (30_000, 1), (900, 1), (5, MAX_WINDOW)] {
            let mut timeouts = 0;
            for _ in 0..20 {
                let took = Duration::from_millis(chunk_ms * pace.window as u64);
                if took > pace.timeout {
                    timeouts += 1;
                    pace.back_off(pace.timeout);
                } else {
                    pace.record(took);
                }
            }
            assert!(timeouts <= 1 && pace.window == window, "{chunk_ms} ms: {pace:?}");
        }
    }
}
