//! Sinks for snapshot bytes: the content where a snapshot is created, the stored form where it is received.

use std::io::Write;

use super::SnapshotInfo;
use crate::Result;

/// A snapshot being written. If dropped without `finish`, it leaves nothing behind.
pub trait SnapshotWriter: Write + Send {
    /// Records the number of entries in the manifest. The caller defines what an entry is.
    fn set_entries(&mut self, entries: u64);

    /// Completes the snapshot: writes, fsyncs, renames and lists it.
    fn finish(self: Box<Self>) -> Result<SnapshotInfo>;
}

/// A snapshot being received in order.
pub trait SnapshotReceiver: Send {
    /// Returns the number of bytes already received; the next `write` continues at this offset.
    fn offset(&self) -> u64;
    /// Appends bytes of the stored form.
    fn write(&mut self, bytes: &[u8]) -> Result<()>;
    /// Verifies every checksum, then fsyncs, renames and lists the snapshot.
    fn finish(self: Box<Self>) -> Result<SnapshotInfo>;
}
