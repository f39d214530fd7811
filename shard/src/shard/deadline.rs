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
    /// The earliest deadline that the upkeep has taken but not finished processing.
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

    /// Takes the earliest recorded deadline if it is due. The caller then reads which keys expire. Deadlines
    /// recorded after this call are tracked separately.
    pub(super) fn take_due(&self, now_unix_ms: u64) -> Option<u64> {
        let is_due = self.lock().noted <= now_unix_ms;
        is_due.then(|| self.take())
    }

    /// Like [`EarliestDeadline::take_due`], but also if the deadline is not yet due.
    pub(super) fn take(&self) -> u64 {
        let mut deadlines = self.lock();
        deadlines.taken = deadlines.taken.min(deadlines.noted);
        std::mem::replace(&mut deadlines.noted, u64::MAX)
    }

    /// Records that the keys of the taken deadlines are deleted and the next deadline has been noted.
    pub(super) fn finish(&self) {
        self.lock().taken = u64::MAX;
    }

    fn lock(&self) -> MutexGuard<'_, Deadlines> {
        self.0.lock().unpoisoned()
    }
}
