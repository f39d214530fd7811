//! Locks whose last holder panicked are taken all the same.
//!
//! A node ends with its first panic, so it never meets one. In tests the panic is the failure to show, and not a second one
//! at the lock.

use std::sync::{LockResult, PoisonError};

/// The one policy for poisoned locks.
pub trait Unpoisoned<T> {
    /// The guard, whatever the last holder of the lock did.
    fn unpoisoned(self) -> T;
}

impl<T> Unpoisoned<T> for LockResult<T> {
    fn unpoisoned(self) -> T {
        self.unwrap_or_else(PoisonError::into_inner)
    }
}
