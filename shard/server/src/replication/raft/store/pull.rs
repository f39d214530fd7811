//! Snapshot installation on a follower. The follower pulls the stored form in ranges, verifies it, imports it
//! alongside the live data, and then lets openraft switch over.
//!
//! Only one transfer runs at a time. Received data is kept across errors and restarts of the transfer. A
//! snapshot that does not fit on the disk is not pulled.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use odgm_shard_protocol::object::GroupId;
use odgm_storage::snapshot::{SnapshotMeta as StoredMeta, SnapshotReceiver};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::{Class, PeerId};
use odgm_transport::stream::{Pull, PullOptions, RangeRequest};
use openraft::vote::RaftVote;
use openraft_rt::{Instant, WatchReceiver};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::snapshot::{SnapshotHandle, SnapshotSet};
use super::state_machine::Raft;
use crate::replication::disk_budget::SnapshotReservation;
use crate::replication::raft::types::{Snapshot, Vote, position};
use crate::replication::raft::wire::encode::encode_membership;
use crate::replication::raft::wire::message::{self, Header, Install, InstallState, Kind};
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
/// Minimum delay after a snapshot did not fit on the disk, because the leader offers it again immediately.
const DISK_FULL_BACKOFF: Duration = Duration::from_secs(2);

/// The reason why a snapshot was not installed.
enum Failure {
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

type Join<R> = <R as openraft_rt::AsyncRuntime>::JoinHandle<()>;

struct Transfer<R: Runtime> {
    id: Uuid,
    state: Arc<Mutex<InstallState>>,
    task: Join<R>,
}

/// Pulls the snapshots of one replica.
pub(crate) struct Puller<R: Runtime> {
    router: Arc<RaftRouter<R>>,
    snapshots: Arc<SnapshotSet>,
    group: GroupId,
    replica: u64,
    transfer: Mutex<Option<Transfer<R>>>,
    stop: CancellationToken,
}

impl<R: Runtime> Puller<R> {
    pub(crate) fn new(
        router: Arc<RaftRouter<R>>,
        snapshots: Arc<SnapshotSet>,
        group: GroupId,
        replica: u64,
    ) -> Self {
        Puller {
            router,
            snapshots,
            group,
            replica,
            transfer: Mutex::default(),
            stop: CancellationToken::new(),
        }
    }

    /// Replies to an offer with the current progress, and starts the transfer if the snapshot is new. The new
    /// transfer is deferred while another one is in progress.
    pub(crate) fn offer(&self, raft: &Raft<R>, install: Install, from: PeerId, sender: u64) -> InstallState {
        let own = raft.metrics().borrow_watched().vote;
        // A former leader must not make this replica pull gigabytes.
        if matches!(RaftVote::partial_cmp(&install.vote, &own), Some(std::cmp::Ordering::Less)) {
            return InstallState::Done(own);
        }
        let mut transfer = self.transfer.lock().unpoisoned();
        if let Some(running) = transfer.as_ref() {
            let state = running.state.lock().unpoisoned().clone();
            match state {
                InstallState::Working(_) if running.id != install.id => return InstallState::Working(0),
                InstallState::Working(_) => return state,
                InstallState::Done(_) | InstallState::Failed(_) if running.id == install.id => {
                    // The outcome is reported once. The next offer starts again.
                    *transfer = None;
                    return state;
                }
                InstallState::Done(_) | InstallState::Failed(_) => {}
            }
        }
        let state = Arc::new(Mutex::new(InstallState::Working(0)));
        let job = Job {
            router: self.router.clone(),
            snapshots: self.snapshots.clone(),
            raft: raft.clone(),
            header: Header { kind: Kind::Pull, group: self.group, target: sender, sender: self.replica },
            from,
            state: state.clone(),
        };
        let id = install.id;
        let stop = self.stop.clone();
        let task = R::spawn(async move {
            let _ = stop.run_until_cancelled(job.run(install)).await;
        });
        *transfer = Some(Transfer { id, state, task });
        InstallState::Working(0)
    }

    /// Cancels the running transfer and waits for it to finish. Received data is kept.
    pub(crate) async fn stop(&self) {
        self.stop.cancel();
        let running = self.transfer.lock().unpoisoned().take();
        if let Some(running) = running
            && let Err(error) = running.task.await
        {
            tracing::error!(%error, "snapshot transfer task failed");
        }
    }
}

struct Job<R: Runtime> {
    router: Arc<RaftRouter<R>>,
    snapshots: Arc<SnapshotSet>,
    raft: Raft<R>,
    header: Header,
    from: PeerId,
    state: Arc<Mutex<InstallState>>,
}

impl<R: Runtime> Job<R> {
    async fn run(self, install: Install) {
        let (id, begun) = (install.id, R::Instant::now());
        let outcome = match self.take_over(install).await {
            Ok(vote) => InstallState::Done(vote),
            Err(Failure::NoSpace) => {
                self.router.room().falls_behind(self.header.group);
                R::sleep(DISK_FULL_BACKOFF.max(begun.elapsed())).await;
                InstallState::Failed("node has insufficient disk space for the snapshot".to_owned())
            }
            Err(Failure::Other(reason)) => {
                tracing::warn!(%id, reason, "failed to install snapshot");
                InstallState::Failed(reason)
            }
        };
        *self.state.lock().unpoisoned() = outcome;
    }

    async fn take_over(&self, install: Install) -> Result<Vote, Failure> {
        let _reservation = self.pull(&install).await?;
        let handle = self.stage(&install).await?;
        self.router.room().catches_up(self.header.group);
        let snapshot = Snapshot { meta: install.meta, snapshot: handle };
        let (vote, installed) = (install.vote, self.raft.install_full_snapshot(install.vote, snapshot).await);
        match installed {
            Ok(response) if response.vote == vote => Ok(vote),
            // The same leader may return in a new term and query the same file. It would mistake a reply with
            // its own vote for success.
            Ok(_) => Err(Failure::Other("term changed during snapshot installation".to_owned())),
            Err(fatal) => Err(Failure::Other(fatal.to_string())),
        }
    }

    /// Downloads the missing part of the file. Returns the disk space reservation for the file and its
    /// import.
    async fn pull(&self, install: &Install) -> Result<SnapshotReservation, Failure> {
        let (store, id, total) = (self.snapshots.store().clone(), install.id, install.stored_bytes);
        let opened = R::blocking(move || {
            let present = store.list()?.iter().any(|info| info.meta.id == id);
            if present { Ok(None) } else { store.receive(id, total).map(Some) }
        });
        let receiver = opened.await?;
        // Each byte of a snapshot is written twice: to the snapshot file and to the import.
        let present = receiver.as_ref().map_or(total, |receiver| receiver.offset());
        let reservation = self.router.room().reserve(total - present / 2).ok_or(Failure::NoSpace)?;
        let Some(mut receiver) = receiver else { return Ok(reservation) };
        let mut failures = 0;
        while receiver.offset() < total {
            let before = receiver.offset();
            let (back, result) = self.pull_from(receiver, id, total).await;
            receiver = back;
            let Err(reason) = result else { continue };
            failures = if receiver.offset() > before { 1 } else { failures + 1 };
            if failures >= ATTEMPTS {
                return Err(reason);
            }
            R::sleep(PAUSE).await;
        }
        R::blocking(move || receiver.finish()).await?;
        Ok(reservation)
    }

    /// Pulls with several ranges in flight until the end of the file or the first failure.
    async fn pull_from(
        &self,
        mut receiver: Box<dyn SnapshotReceiver>,
        id: Uuid,
        total: u64,
    ) -> (Box<dyn SnapshotReceiver>, Result<(), Failure>) {
        let mut ranges = self.ranges(id, receiver.offset(), total);
        loop {
            let bytes = match ranges.next().await {
                Ok(None) => return (receiver, Ok(())),
                Ok(Some(bytes)) => bytes,
                Err(error) => return (receiver, Err(Failure::Other(error.to_string()))),
            };
            let (back, written) = R::blocking(move || {
                let written = receiver.write(&bytes);
                (receiver, written)
            })
            .await;
            receiver = back;
            if let Err(error) = written {
                return (receiver, Err(error.into()));
            }
            *self.state.lock().unpoisoned() = InstallState::Working(receiver.offset());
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

    async fn stage(&self, install: &Install) -> Result<SnapshotHandle, Failure> {
        let meta = StoredMeta {
            id: install.id,
            position: install.meta.last_log_id.as_ref().map(position),
            membership: encode_membership(&install.meta.last_membership),
        };
        let handle = SnapshotHandle::new(self.snapshots.clone(), meta);
        let staged = handle.clone();
        R::blocking(move || staged.stage()).await?;
        Ok(handle)
    }
}
