//! The interface of a snapshot store.

use std::fmt::Debug;
use std::io::Read;
use std::sync::Arc;

use bytes::Bytes;
use uuid::Uuid;

use super::{RetainPolicy, SnapshotInfo, SnapshotMeta, SnapshotReceiver, SnapshotWriter, install};
use crate::Result;

/// A guard that keeps [`RaftSnapshotStorage::retain`] from removing a snapshot.
#[derive(Debug, Clone)]
pub struct SnapshotHold {
    pub(super) _held: Arc<()>,
}

/// The snapshots of one shard replica, newest position last.
pub trait RaftSnapshotStorage: Send + Sync + Debug {
    /// Starts a snapshot, which is not listed until its `finish`.
    fn create(&self, meta: SnapshotMeta, created_unix_ms: u64) -> Result<Box<dyn SnapshotWriter>>;

    /// Starts receiving the stored form, `stored_bytes` long, of a snapshot created elsewhere. An interrupted
    /// transfer with the same id is resumed.
    fn receive(&self, id: Uuid, stored_bytes: u64) -> Result<Box<dyn SnapshotReceiver>>;

    /// Installs a snapshot from its stored form, which is read from start to end. Bytes that were already
    /// received are skipped, so a stream that ends early can be retried.
    ///
    /// # Errors
    /// [`crate::Error::Corrupt`] if the stream is not a complete snapshot; nothing is listed in that case.
    fn install(&self, stored_bytes: u64, from: &mut dyn Read) -> Result<SnapshotInfo> {
        install::install(stored_bytes, from, |id| self.receive(id, stored_bytes))
    }

    /// Reads the content from the start. Each frame is verified before its bytes are returned, and the
    /// content hash before the end is reported. The reader holds the snapshot until it is dropped.
    fn read(&self, id: Uuid) -> Result<Box<dyn Read + Send>> {
        self.read_from(id, 0)
    }

    /// Reads the content starting at `offset`, without reading earlier frames. Each frame is verified before
    /// its bytes are returned; the content hash is verified only if `offset` is 0.
    ///
    /// # Errors
    /// [`crate::Error::Options`] when the content is shorter than `offset`.
    fn read_from(&self, id: Uuid, offset: u64) -> Result<Box<dyn Read + Send>>;

    /// Returns `len` bytes of the stored form starting at `offset`, or fewer at the end. Used for sending.
    fn read_stored(&self, id: Uuid, offset: u64, len: usize) -> Result<Bytes>;

    /// Returns all complete snapshots, oldest first.
    fn list(&self) -> Result<Vec<SnapshotInfo>>;

    /// Returns the newest complete snapshot: the last of [`RaftSnapshotStorage::list`].
    fn latest(&self) -> Result<Option<SnapshotInfo>> {
        Ok(self.list()?.pop())
    }

    /// Returns the unusable snapshots with their errors. They are not listed, and reading them fails with the
    /// same error.
    fn damaged(&self) -> Vec<(Uuid, crate::Error)>;

    /// Reads the entire snapshot and verifies every checksum.
    fn verify(&self, id: Uuid) -> Result<SnapshotInfo>;

    /// Removes a snapshot; durable on return. A missing snapshot is not an error. Open readers can still read
    /// to the end.
    fn delete(&self, id: Uuid) -> Result<()>;

    /// Keeps a snapshot from being removed by retention while it is sent in ranges.
    fn hold(&self, id: Uuid) -> Result<SnapshotHold>;

    /// Removes the snapshots that the policy does not retain at the given Unix time in milliseconds, and
    /// returns their ids. Never removes the newest snapshot, or one that is being read, held or damaged.
    /// After a crash, each snapshot is either intact or absent.
    fn retain(&self, policy: RetainPolicy, now_unix_ms: u64) -> Result<Vec<Uuid>>;
}
