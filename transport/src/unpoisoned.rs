//! Locks whose last holder panicked are taken all the same: a node ends with its first panic. The storage crate has the same
//! for itself and the crates above; this one does not know it.

use std::sync::{LockResult, PoisonError};

/// The one policy of this crate for poisoned locks.
pub(crate) trait Unpoisoned<T> {
    /// The guard, whatever the last holder of the lock did.
    fn unpoisoned(self) -> T;
}

impl<T> Unpoisoned<T> for LockResult<T> {
    fn unpoisoned(self) -> T {
        self.unwrap_or_else(PoisonError::into_inner)
    }
}
