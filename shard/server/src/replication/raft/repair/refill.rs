//! Gives a replica a snapshot without a leader: downloads it from any replica, and fits the log to it at startup.

use std::sync::Arc;

use odgm_shard_protocol::object::{GroupId, ReplicaId};
use odgm_storage::log::RaftLogStorage;
use odgm_storage::snapshot::RaftSnapshotStorage;
use odgm_transport::link::PeerId;
use odgm_transport::timer::BoxFuture;
use uuid::Uuid;

use crate::cluster::ReplicaRecord;
use crate::replication::raft::store::download::{Download, Failure};
use crate::replication::raft::store::log::durable;
use crate::replication::raft::types::Vote;
use crate::replication::raft::wire::encode::{decode_vote, encode_vote};
use crate::replication::raft::wire::message::{Header, Kind};
use crate::replication::raft::wire::router::RaftRouter;
use crate::runtime::Runtime;
use crate::state::Position;
use crate::{Error, Result};

impl<R: Runtime> RaftRouter<R> {
    /// Downloads and verifies a snapshot that `source` has exported.
    pub(crate) fn download(
        &self,
        (group, replica): (GroupId, ReplicaId),
        source: ReplicaRecord,
        (id, stored_bytes): (Uuid, u64),
        store: Arc<dyn RaftSnapshotStorage>,
    ) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let header = Header { kind: Kind::Pull, group, target: source.replica.0, sender: replica.0 };
            let download = Download { router: self, header, from: PeerId(source.node.0), progress: &drop };
            download.run(store, id, stored_bytes).await.map(drop).map_err(|failure| match failure {
                Failure::NoSpace => Error::Busy("the disk has no space for the snapshot"),
                Failure::Other(reason) => Error::Unavailable(reason),
            })
        })
    }
}

/// Makes a log continue after `stored`, the committed position of a snapshot that openraft has not installed.
/// openraft assumes at startup that the log agrees with the snapshot, and that the vote is not older.
pub(crate) async fn fit_log<R: Runtime>(
    log: &Arc<dyn RaftLogStorage>,
    replica: ReplicaId,
    stored: Position,
) -> Result<()> {
    let failed = |error: std::io::Error| Error::Unavailable(error.to_string());
    let voted = log.vote().and_then(|bytes| decode_vote(bytes).ok());
    if voted.is_none_or(|vote| vote.leader_id.term < stored.term) {
        let vote = encode_vote(&Vote::new(stored.term, replica.0));
        durable(|done| log.save_vote(vote, done)).await.map_err(failed)?;
    }
    let state = log.state();
    if state.purged.max(log.committed()).is_some_and(|known| known.index >= stored.index) {
        return Ok(());
    }
    if state.last.is_some_and(|last| last.index >= stored.index) {
        let reading = log.clone();
        let entries = R::blocking(move || reading.read(stored.index, stored.index + 1, u64::MAX)).await?;
        if entries.first().is_some_and(|entry| entry.position == stored) {
            return Ok(());
        }
        durable(|done| log.truncate_after(stored.index.checked_sub(1), done)).await.map_err(failed)?;
    }
    Ok(log.purge(stored)?)
}
