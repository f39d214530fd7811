//! Bounds the memory of the values that applying reads from the data layer. A small command can name many megabytes of
//! them, and the partitions of a node apply concurrently, also while they replay their logs.

use std::sync::{Mutex, MutexGuard};

use odgm_storage::unpoisoned::Unpoisoned;

/// What a call reads before it needs the turn.
const FREE_BYTES: usize = 2 << 20;

/// Only one call in the process reads more. The limits of a log entry bound that call.
static TURN: Mutex<()> = Mutex::new(());

/// The values that one call has read. Drop it after the data layer has accepted the batch, which waits for its budget.
#[derive(Debug, Default)]
pub(super) struct Copying {
    bytes: usize,
    turn: Option<MutexGuard<'static, ()>>,
}

impl Copying {
    /// Call this before a value is read. It may wait, which changes no result.
    pub(super) fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes > FREE_BYTES {
            self.turn.get_or_insert_with(|| TURN.lock().unpoisoned());
        }
    }
}
