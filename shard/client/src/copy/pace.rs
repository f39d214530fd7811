//! Adapts the number of keys per request to how fast requests complete.

use std::time::Duration;

/// The number of keys in the first request, which must also succeed on a slow link or under a low write rate.
const FIRST_KEYS: usize = 16;
/// Requests grow while they take less than this, and shrink when they take twice as long.
pub(super) const TARGET: Duration = Duration::from_millis(750);

/// The size of the next request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pace {
    keys: usize,
    max_keys: usize,
}

impl Pace {
    pub(super) fn up_to(max_keys: usize) -> Self {
        Pace { keys: FIRST_KEYS.min(max_keys), max_keys }
    }

    pub(super) fn keys(self) -> usize {
        self.keys
    }

    /// Records that a request with this many keys took this long, including its retries.
    pub(super) fn record(&mut self, keys: usize, took: Duration) {
        if took < TARGET {
            self.keys = self.keys.max(keys * 2).min(self.max_keys);
        } else if took > TARGET * 2 {
            self.keys = (keys.min(self.keys) / 2).max(1);
        }
    }
}
