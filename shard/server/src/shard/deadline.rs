//! Tracks when the next key may expire. Updated from the applied changes, and read by the upkeep and by
//! requests.

use std::sync::{Mutex, MutexGuard};

use odgm_storage::unpoisoned::Unpoisoned;

use crate::state::Change;

/// A lower bound on all deadlines in the state, in Unix milliseconds. No key can expire earlier.
#[derive(Debug)]
pub(super) struct EarliestDeadline(Mutex<Deadlines>);

/// `u64::MAX` means no deadline.
#[derive(Debug)]
struct Deadlines {
    /// The earliest deadline that the upkeep has not taken yet.
    noted: u64,
    /// The earliest deadline that the upkeep has found in the state, or has taken and is still processing.
    taken: u64,
}

impl Default for EarliestDeadline {
    /// The stored deadlines are unknown until the upkeep has read them.
    fn default() -> Self {
        EarliestDeadline(Mutex::new(Deadlines { noted: u64::MAX, taken: 0 }))
    }
}

impl EarliestDeadline {
    /// Records the deadlines of applied changes.
    pub(super) fn note(&self, changes: &[Change]) {
        let deadlines = changes.iter().map(|change| change.expires_unix_ms).filter(|unix_ms| *unix_ms > 0);
        if let Some(earliest) = deadlines.min() {
            self.expect(earliest);
        }
    }

    /// Records a possible deadline.
    pub(super) fn expect(&self, unix_ms: u64) {
        let mut deadlines = self.lock();
        deadlines.noted = deadlines.noted.min(unix_ms);
    }

    /// Returns the lower bound, or `None` if no key has a deadline.
    pub(super) fn earliest(&self) -> Option<u64> {
        let deadlines = self.lock();
        Some(deadlines.noted.min(deadlines.taken)).filter(|earliest| *earliest < u64::MAX)
    }

    /// If a key may be due, takes the earliest deadline recorded since the last take (`u64::MAX` if there is
    /// none). The caller then reads which keys expire. Deadlines recorded after this call are tracked
    /// separately.
    pub(super) fn take_due(&self, now_unix_ms: u64) -> Option<u64> {
        let mut deadlines = self.lock();
        let earliest = deadlines.noted.min(deadlines.taken);
        (earliest <= now_unix_ms).then(|| {
            deadlines.taken = earliest;
            std::mem::replace(&mut deadlines.noted, u64::MAX)
        })
    }

    /// Records the earliest deadline that remains in the state after the due keys were deleted.
    pub(super) fn finish(&self, next_unix_ms: u64) {
        self.lock().taken = next_unix_ms;
    }

    fn lock(&self) -> MutexGuard<'_, Deadlines> {
        self.0.lock().unpoisoned()
    }
}
