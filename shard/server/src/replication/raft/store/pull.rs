//! Snapshot installation on a follower. The follower pulls the checkpoint or the portable file in ranges, verifies it, stages it
//! alongside the live data, and then lets openraft switch over.
//!
//! Only one transfer runs at a time. Received data is kept across errors and restarts of the transfer. A
//! snapshot that does not fit on the disk is not pulled.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use odgm_shard_protocol::object::GroupId;
use odgm_storage::snapshot::SnapshotMeta as StoredMeta;
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::link::PeerId;
use openraft::vote::RaftVote;
use openraft_rt::{Instant, WatchReceiver};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::download::{Download, Failure};
use super::snapshot::{SnapshotHandle, SnapshotSet};
use super::state_machine::Raft;
use crate::replication::raft::types::{Snapshot, Vote, position};
use crate::replication::raft::wire::encode::encode_membership;
use crate::replication::raft::wire::message::{Header, Install, InstallState, Kind};
use crate::replication::raft::wire::router::RaftRouter;
use crate::runtime::Runtime;

/// Minimum delay after a snapshot did not fit on the disk, because the leader offers it again immediately.
const DISK_FULL_BACKOFF: Duration = Duration::from_secs(2);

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
    pub(crate) fn offer(
        &self,
        raft: &Raft<R>,
        install: Install,
        from: PeerId,
        header: Header,
    ) -> InstallState {
        let own = raft.metrics().borrow_watched().vote;
        // A former leader must not make this replica pull gigabytes.
        if matches!(RaftVote::partial_cmp(&install.vote, &own), Some(std::cmp::Ordering::Less)) {
            return InstallState::Done(own);
        }
        let kind = if header.kind == Kind::Install { Kind::Pull } else { Kind::PullCheckpoint };
        if kind == Kind::PullCheckpoint
            && (install.stored_bytes == 0 || !self.snapshots.freezes_concurrently())
        {
            return InstallState::WantsFile;
        }
        let mut transfer = self.transfer.lock().unpoisoned();
        if let Some(running) = transfer.as_ref() {
            let state = running.state.lock().unpoisoned().clone();
            match state {
                InstallState::Working(_) if running.id != install.id => return InstallState::Working(0),
                InstallState::Working(_) => return state,
                _ if running.id == install.id => {
                    // The outcome is reported once. The next offer starts again.
                    *transfer = None;
                    return state;
                }
                _ => {}
            }
        }
        let state = Arc::new(Mutex::new(InstallState::Working(0)));
        let job = Job {
            router: self.router.clone(),
            snapshots: self.snapshots.clone(),
            raft: raft.clone(),
            header: Header { kind, group: self.group, target: header.sender, sender: self.replica },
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
        let copies = if self.header.kind == Kind::Pull { 2 } else { 1 };
        let needed = install.stored_bytes.saturating_mul(copies);
        let outcome = match self.take_over(install).await {
            Ok(state) => state,
            Err(Failure::NoSpace) => {
                let own = self.snapshots.data_bytes().unwrap_or(0);
                self.router.room().lacks_space_for_snapshot(self.header.group, needed, own, R::uptime());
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

    async fn take_over(&self, install: Install) -> Result<InstallState, Failure> {
        let progress = |offset| *self.state.lock().unpoisoned() = InstallState::Working(offset);
        let download =
            Download { router: &self.router, header: self.header, from: self.from, progress: &progress };
        let Install { id, vote, stored_bytes, .. } = install;
        let meta = StoredMeta {
            id,
            position: install.meta.last_log_id.as_ref().map(position),
            membership: encode_membership(&install.meta.last_membership),
        };
        let handle = SnapshotHandle::new(self.snapshots.clone(), meta.clone());
        if self.header.kind == Kind::Pull {
            let _reservation = download.run(self.snapshots.store().clone(), id, stored_bytes).await?;
            let staged = handle.clone();
            R::blocking(move || staged.stage()).await?;
        } else if !self.snapshots.has_checkpoint(id) && !self.receive(&download, meta, stored_bytes).await? {
            // The leader finds its damage when it writes the file.
            return Ok(InstallState::WantsFile);
        }
        self.router.room().catches_up(self.header.group);
        let installed =
            self.raft.install_full_snapshot(vote, Snapshot { meta: install.meta, snapshot: handle }).await;
        let own = installed.map_err(|fatal| Failure::Other(fatal.to_string()))?.vote;
        if self.header.kind == Kind::PullCheckpoint {
            let snapshots = self.snapshots.clone();
            R::blocking(move || snapshots.discard_unused(id)).await?;
        }
        confirm(vote, own).map(InstallState::Done)
    }

    /// Downloads the files of a checkpoint, and returns whether they are intact.
    async fn receive(
        &self,
        download: &Download<'_, R>,
        meta: StoredMeta,
        total: u64,
    ) -> Result<bool, Failure> {
        let (snapshots, id) = (self.snapshots.clone(), meta.id);
        let receiver = R::blocking(move || snapshots.receiver(id)).await;
        // The budget counts bytes that are written twice.
        let reservation = self.router.room().reserve(total.saturating_sub(receiver.offset()) / 2);
        let (receiver, pulled) = match reservation {
            Some(_) => download.pull(receiver, id, total).await,
            None => (receiver, Err(Failure::NoSpace)),
        };
        let snapshots = self.snapshots.clone();
        R::blocking(move || match pulled.map(|()| snapshots.complete(&receiver, &meta)) {
            Ok(Err(odgm_storage::Error::Corrupt { .. })) => Ok(false),
            Ok(completed) => Ok(completed.map(|()| true)?),
            Err(Failure::NoSpace) => Err(Failure::NoSpace),
            Err(failure) => {
                snapshots.interrupt(receiver, R::uptime());
                Err(failure)
            }
        })
        .await
    }
}

/// Fails an installation that the replica has answered with another vote. The same leader may return in that term and
/// query the same file. It would mistake a reply with its own vote for success.
fn confirm(offered: Vote, own: Vote) -> Result<Vote, Failure> {
    (own == offered)
        .then_some(own)
        .ok_or_else(|| Failure::Other("term changed during snapshot installation".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_of_an_earlier_term_of_the_same_leader_is_not_reported_as_installed() {
        assert!(confirm(Vote::new_committed(1, 7), Vote::new_committed(2, 7)).is_err());
        assert!(confirm(Vote::new_committed(2, 7), Vote::new_committed(2, 7)).is_ok());
    }
}
