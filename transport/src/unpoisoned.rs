//! Ignores lock poisoning, because a node exits on any panic in shared state. The storage crate has the same
//! helper for itself and its dependents, but this crate does not depend on it.

use std::sync::{LockResult, PoisonError};

/// This crate's policy for poisoned locks.
pub(crate) trait Unpoisoned<T> {
    /// Returns the guard, even if the lock is poisoned.
    fn unpoisoned(self) -> T;
}

impl<T> Unpoisoned<T> for LockResult<T> {
    fn unpoisoned(self) -> T {
        self.unwrap_or_else(PoisonError::into_inner)
    }
}
