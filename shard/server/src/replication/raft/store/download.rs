//! Downloads the stored form of a snapshot from another replica, in ranges.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use odgm_storage::snapshot::checkpoint_stream::CheckpointReceiver;
use odgm_storage::snapshot::{RaftSnapshotStorage, SnapshotReceiver};
use odgm_transport::link::{Class, PeerId};
use odgm_transport::stream::{Pull, PullOptions, RangeRequest};
use uuid::Uuid;

use crate::replication::disk_budget::SnapshotReservation;
use crate::replication::raft::wire::message::{self, Header};
use crate::replication::raft::wire::router::RaftRouter;
use crate::runtime::Runtime;

/// Maximum number of ranges in flight.
const RANGES: usize = 3;
/// Timeout for a peer to read one range.
const RANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of attempts per range before the transfer fails.
const ATTEMPTS: u32 = 5;
/// Delay between attempts.
const PAUSE: Duration = Duration::from_millis(200);

/// The reason why a snapshot was not installed.
pub(crate) enum Failure {
    NoSpace,
    Other(String),
}

impl From<odgm_storage::Error> for Failure {
    fn from(error: odgm_storage::Error) -> Self {
        match error {
            odgm_storage::Error::Full { .. } => Failure::NoSpace,
            other => Failure::Other(other.to_string()),
        }
    }
}

/// Where a download goes.
pub(super) trait Sink: Send + 'static {
    fn received(&self) -> u64;
    fn append(&mut self, bytes: &[u8]) -> odgm_storage::Result<()>;
}

impl Sink for Box<dyn SnapshotReceiver> {
    fn received(&self) -> u64 {
        self.offset()
    }

    fn append(&mut self, bytes: &[u8]) -> odgm_storage::Result<()> {
        self.write(bytes)
    }
}

impl Sink for CheckpointReceiver {
    fn received(&self) -> u64 {
        self.offset()
    }

    fn append(&mut self, bytes: &[u8]) -> odgm_storage::Result<()> {
        self.write(bytes)
    }
}

/// A download from one replica.
pub(crate) struct Download<'a, R: Runtime> {
    pub(crate) router: &'a RaftRouter<R>,
    pub(crate) header: Header,
    pub(crate) from: PeerId,
    /// Called with the number of bytes received.
    pub(crate) progress: &'a (dyn Fn(u64) + Sync),
}

impl<R: Runtime> Download<'_, R> {
    /// Downloads the missing part of the file. Returns the disk space reservation for the file and its
    /// import.
    pub(crate) async fn run(
        &self,
        store: Arc<dyn RaftSnapshotStorage>,
        id: Uuid,
        total: u64,
    ) -> Result<SnapshotReservation, Failure> {
        let opened = R::blocking(move || {
            let present = store.list()?.iter().any(|info| info.meta.id == id);
            if present { Ok(None) } else { store.receive(id, total).map(Some) }
        });
        let receiver = opened.await?;
        // Each byte of a snapshot is written twice: to the snapshot file and to the import.
        let present = receiver.as_ref().map_or(total, |receiver| receiver.offset());
        let reservation = self.router.room().reserve(total - present / 2).ok_or(Failure::NoSpace)?;
        let Some(receiver) = receiver else { return Ok(reservation) };
        let (receiver, pulled) = self.pull(receiver, id, total).await;
        pulled?;
        R::blocking(move || receiver.finish()).await?;
        Ok(reservation)
    }

    /// Pulls the missing part of a stream, and retries while that makes progress.
    pub(super) async fn pull<S: Sink>(
        &self,
        mut receiver: S,
        id: Uuid,
        total: u64,
    ) -> (S, Result<(), Failure>) {
        let mut failures = 0;
        while receiver.received() < total {
            let before = receiver.received();
            let (back, result) = self.pull_from(receiver, id, total).await;
            receiver = back;
            let Err(reason) = result else { continue };
            failures = if receiver.received() > before { 1 } else { failures + 1 };
            if failures >= ATTEMPTS {
                return (receiver, Err(reason));
            }
            R::sleep(PAUSE).await;
        }
        (receiver, Ok(()))
    }

    /// Pulls with several ranges in flight until the end of the file or the first failure.
    async fn pull_from<S: Sink>(&self, mut receiver: S, id: Uuid, total: u64) -> (S, Result<(), Failure>) {
        let mut ranges = self.ranges(id, receiver.received(), total);
        loop {
            let bytes = match ranges.next().await {
                Ok(None) => return (receiver, Ok(())),
                Ok(Some(bytes)) => bytes,
                Err(error) => return (receiver, Err(Failure::Other(error.to_string()))),
            };
            let (back, written) = R::blocking(move || {
                let written = receiver.append(&bytes);
                (receiver, written)
            })
            .await;
            receiver = back;
            if let Err(error) = written {
                return (receiver, Err(error.into()));
            }
            (self.progress)(receiver.received());
        }
    }

    /// Returns the stream of a snapshot file from `offset` on.
    fn ranges(&self, id: Uuid, offset: u64, total: u64) -> Pull {
        let header = self.header;
        let encode = move |range: &RangeRequest| {
            message::encode_pull(header, message::Pull { id, offset: range.offset, len: range.length })
        };
        let options =
            PullOptions { name: Bytes::new(), offset, total, window: RANGES, timeout: RANGE_TIMEOUT };
        Pull::new(self.router.links().clone(), self.from, options)
            .with_requests(Class::Bulk.flow(header.group.0), encode)
    }
}
