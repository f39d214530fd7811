//! The directories of a store's replaced generations, which are removed in the background.
//!
//! A later store in the same directory reuses their names, so nothing is removed after the store has closed. What a
//! view still holds at that point is removed by the next open.

use std::path::PathBuf;
use std::sync::Mutex;

use crate::disk::dirs::remove_dir;
use crate::unpoisoned::Unpoisoned;

#[derive(Debug, Default)]
pub(super) struct Retired {
    unused: Mutex<Vec<PathBuf>>,
    /// Locked during a removal.
    is_closed: Mutex<bool>,
}

impl Retired {
    /// Adds a directory that no view needs any more.
    pub(super) fn add(&self, path: PathBuf) {
        self.unused.lock().unpoisoned().push(path);
    }

    pub(super) fn remove_unused(&self) {
        let is_closed = self.is_closed.lock().unpoisoned();
        let unused = std::mem::take(&mut *self.unused.lock().unpoisoned());
        for path in unused.iter().filter(|_| !*is_closed) {
            if let Err(error) = remove_dir(path) {
                tracing::warn!(%error, "failed to remove a replaced generation; it stays until the next start");
            }
        }
    }

    /// Completes the pending removals, and prevents later ones.
    pub(super) fn close(&self) {
        self.remove_unused();
        *self.is_closed.lock().unpoisoned() = true;
    }
}
