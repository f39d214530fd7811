//! Takes a snapshot while further entries are applied.

use std::io;
use std::sync::Arc;

use odgm_storage::snapshot::SnapshotMeta as StoredMeta;
use openraft::storage::RaftSnapshotBuilder;
use openraft_rt::Instant;
use tokio::sync::OwnedMutexGuard;
use uuid::Uuid;

use super::replica_state::ReplicaState;
use super::snapshot::{Frozen, SnapshotHandle};
use crate::replication::raft::types::{
    Snapshot, SnapshotMeta, StoredMembership, Types, io_error, log_id, position,
};
use crate::replication::raft::wire::encode::{decode_membership, encode_membership};
use crate::runtime::{Runtime, unix_ms};

/// What the state machine has prepared between two entries.
enum Begun {
    Frozen(Frozen),
    /// The flush of a checkpoint takes too long to hold entries back.
    Checkpoint(StoredMeta, OwnedMutexGuard<()>),
}

pub(crate) struct Builder<R: Runtime> {
    begun: io::Result<Begun>,
    state: Arc<ReplicaState>,
    /// The start time of the replica.
    started: R::Instant,
    is_optional: bool,
}

impl<R: Runtime> Builder<R> {
    pub(super) async fn new(state: Arc<ReplicaState>, started: R::Instant) -> Self {
        state.growth.reset();
        Builder { begun: begin::<R>(&state).await, state, started, is_optional: false }
    }

    /// Lets the group continue if its first checkpoint fails. Its log then grows until one succeeds.
    pub(super) fn optional(self) -> Self {
        Builder { is_optional: self.state.snapshots.freezes_concurrently(), ..self }
    }
}

impl<R: Runtime> RaftSnapshotBuilder<Types<R>> for Builder<R> {
    type SnapshotData = SnapshotHandle;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let begun =
            std::mem::replace(&mut self.begun, Err(io::Error::other("snapshot builder was already used")))?;
        let (now, created, snapshots) =
            (self.started.elapsed(), unix_ms(R::wall_clock()), self.state.snapshots.clone());
        let finished = R::blocking(move || -> crate::Result<_> {
            Ok(match begun {
                Begun::Frozen(frozen) => frozen.finish(now, created)?,
                Begun::Checkpoint(meta, _no_install) => snapshots.freeze(meta)?.finish(now, created)?,
            })
        });
        let error = match finished.await {
            Ok(handle) => return described(handle),
            Err(error) => error,
        };
        // openraft stops the group after an error, but ignores a snapshot that is no newer than its last.
        let empty = || StoredMeta {
            id: Uuid::nil(),
            position: None,
            membership: encode_membership(&StoredMembership::default()),
        };
        let Some(older) = self.state.snapshots.current().or_else(|| self.is_optional.then(empty)) else {
            return Err(io_error(error));
        };
        tracing::error!(%error, "failed to take snapshot");
        described(SnapshotHandle::new(self.state.snapshots.clone(), older))
    }
}

/// Returns a snapshot in openraft's representation.
pub(super) fn described(snapshot: SnapshotHandle) -> io::Result<Snapshot> {
    let last_membership = decode_membership(&snapshot.meta.membership).map_err(io_error)?;
    Ok(Snapshot {
        meta: SnapshotMeta { last_log_id: snapshot.meta.position.map(log_id), last_membership },
        snapshot,
    })
}

async fn begin<R: Runtime>(state: &ReplicaState) -> io::Result<Begun> {
    let (applied, membership) = state.applied_state()?;
    let meta = StoredMeta {
        id: random_id::<R>(),
        position: applied.as_ref().map(position),
        membership: encode_membership(&membership),
    };
    let snapshots = state.snapshots.clone();
    if snapshots.freezes_concurrently() {
        return Ok(Begun::Checkpoint(meta, state.checkpointing.clone().lock_owned().await));
    }
    R::blocking(move || snapshots.freeze(meta)).await.map(Begun::Frozen).map_err(io_error)
}

/// Generates a snapshot id from the runtime's random source, so that a simulation derives it from its seed.
fn random_id<R: Runtime>() -> Uuid {
    let bits = u128::from(R::random()) << 64 | u128::from(R::random());
    uuid::Builder::from_random_bytes(bits.to_le_bytes()).into_uuid()
}
