//! Ignores lock poisoning.
//!
//! A node exits on any panic that may have left shared state half changed (`odgm_storage::unwind`). In tests,
//! the original panic is the failure to report, not a second panic at the lock.

use std::sync::{LockResult, PoisonError};

/// The project-wide policy for poisoned locks.
pub trait Unpoisoned<T> {
    /// Returns the guard, even if the lock is poisoned.
    fn unpoisoned(self) -> T;
}

impl<T> Unpoisoned<T> for LockResult<T> {
    fn unpoisoned(self) -> T {
        self.unwrap_or_else(PoisonError::into_inner)
    }
}
