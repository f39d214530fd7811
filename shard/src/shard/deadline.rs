//! When the next key may expire: noted from the applied changes, and read by the upkeep and by requests.

use std::sync::{Mutex, MutexGuard};

use odgm_storage::unpoisoned::Unpoisoned;

use crate::state::Change;

/// A time that no deadline of the state is before, Unix milliseconds: until then nothing can expire.
#[derive(Debug)]
pub(super) struct EarliestDeadline(Mutex<Deadlines>);

/// `u64::MAX` is none.
#[derive(Debug)]
struct Deadlines {
    /// The earliest one that the upkeep has not taken yet.
    noted: u64,
    /// The earliest one that it took and has not finished with.
    taken: u64,
}

impl Default for EarliestDeadline {
    /// Nothing is known of the stored deadlines until the upkeep has read them.
    fn default() -> Self {
        EarliestDeadline(Mutex::new(Deadlines { noted: u64::MAX, taken: 0 }))
    }
}

impl EarliestDeadline {
    /// Takes the deadlines of applied changes.
    pub(super) fn note(&self, changes: &[Change]) {
        let deadlines = changes.iter().map(|change| change.expires_unix_ms).filter(|unix_ms| *unix_ms > 0);
        if let Some(earliest) = deadlines.min() {
            self.expect(earliest);
        }
    }

    /// There may be a deadline at this time.
    pub(super) fn expect(&self, unix_ms: u64) {
        let mut deadlines = self.lock();
        deadlines.noted = deadlines.noted.min(unix_ms);
    }

    /// The time; `None` when no key has a deadline.
    pub(super) fn earliest(&self) -> Option<u64> {
        let deadlines = self.lock();
        Some(deadlines.noted.min(deadlines.taken)).filter(|earliest| *earliest < u64::MAX)
    }

    /// The time, when it has come. The caller then reads which keys expire; deadlines that are noted from now on count again.
    pub(super) fn take_due(&self, now_unix_ms: u64) -> Option<u64> {
        let is_due = self.lock().noted <= now_unix_ms;
        is_due.then(|| self.take())
    }

    /// As [`EarliestDeadline::take_due`], whether it has come or not.
    pub(super) fn take(&self) -> u64 {
        let mut deadlines = self.lock();
        deadlines.taken = deadlines.taken.min(deadlines.noted);
        std::mem::replace(&mut deadlines.noted, u64::MAX)
    }

    /// The keys of the times that were taken are deleted, and the next deadline was noted.
    pub(super) fn finish(&self) {
        self.lock().taken = u64::MAX;
    }

    fn lock(&self) -> MutexGuard<'_, Deadlines> {
        self.0.lock().unpoisoned()
    }
}
