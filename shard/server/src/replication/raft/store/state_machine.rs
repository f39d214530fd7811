//! The state machine of a group, driven by openraft. Each run of entries becomes one data layer batch.
//!
//! Calls that may block on disk I/O run off the runtime's threads. openraft serializes the calls, so entries
//! are applied in order.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt};
use odgm_storage::data::{ApplicationDataStorage, Durability, Keyspace, WriteBatch};
use odgm_storage::unpoisoned::Unpoisoned;
use openraft::OptionalSend;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft_rt::Instant;

use super::builder::{self, Builder};
pub(crate) use super::replica_state::ReplicaState;
use super::snapshot::SnapshotHandle;
use crate::planted::{Bug, planted};
use crate::replication::ChangeSink;
use crate::replication::raft::heartbeats::clocks::VoterClocks;
use crate::replication::raft::repair::pins::MARKER;
use crate::replication::raft::types::{
    Entry, EntryPayload, LogId, Outcomes, Snapshot, SnapshotMeta, StoredMembership, Types, io_error, position,
};
use crate::replication::raft::wire::encode::{decode_batch, encode_membership};
use crate::runtime::Runtime;
use crate::state::counters::{encode_counters, read_counters};
use crate::state::{Input, Position, layout};

/// Maximum number of entries in one data layer batch.
const CHUNK_ENTRIES: usize = 512;
/// Bytes of entries at which a data layer batch is full.
const CHUNK_BYTES: usize = 4 << 20;

/// openraft with the state machine and log of this crate.
pub(crate) type Raft<R> = openraft::Raft<Types<R>, StateMachine<R>>;

/// The adapter to openraft.
pub(crate) struct StateMachine<R: Runtime> {
    state: Arc<ReplicaState>,
    sink: ChangeSink,
    clocks: Arc<VoterClocks<R>>,
    /// The start time of the replica. Snapshot times are relative to it.
    started: R::Instant,
}

impl<R: Runtime> StateMachine<R> {
    pub(crate) fn new(
        state: Arc<ReplicaState>,
        sink: ChangeSink,
        clocks: Arc<VoterClocks<R>>,
        started: R::Instant,
    ) -> Self {
        StateMachine { state, sink, clocks, started }
    }

    async fn apply_chunk(&self, chunk: &mut Chunk<R>) -> io::Result<()> {
        let Chunk { entries, responders, bytes } = std::mem::take(chunk);
        let Some(last) = entries.last() else { return Ok(()) };
        self.state.timeline.committed(last.log_id.index);
        let count = entries.len() as u64;
        let (term, is_own) = (position(&last.log_id).term, responders.iter().any(Option::is_some));
        let (mut entries, mut inputs, mut responders) = (entries, VecDeque::new(), responders.into_iter());
        while responders.len() > 0 {
            let (state, undecoded) = (self.state.clone(), std::mem::take(&mut entries));
            let applied;
            (applied, inputs) = R::in_place(move || {
                for entry in undecoded {
                    inputs.push_back(input(entry)?);
                }
                Ok::<_, io::Error>((state.apply(&mut inputs).map_err(io_error)?, inputs))
            })
            .await?;
            match self.state.table() {
                table if is_own => self.clocks.log.confirm(table.log_time(), table.steps()),
                table => self.clocks.log.follow(table.log_time(), table.steps(), Some(term), R::clocks()),
            }
            if applied.outcomes.len() + inputs.len() != responders.len() {
                return Err(io::Error::other(
                    "state machine returned the wrong number of outcomes for its entries",
                ));
            }
            if !applied.changes.is_empty() {
                (self.sink)(applied.changes);
            }
            for (outcomes, responder) in applied.outcomes.into_iter().zip(responders.by_ref()) {
                if let Some(responder) = responder {
                    responder.send(Outcomes(outcomes));
                }
            }
        }
        self.state.growth.add(count, bytes as u64);
        Ok(())
    }
}

/// Entries of one term that are applied together.
struct Chunk<R: Runtime> {
    entries: Vec<Entry>,
    responders: Vec<Option<openraft::storage::ApplyResponder<Types<R>>>>,
    bytes: usize,
}

impl<R: Runtime> Default for Chunk<R> {
    fn default() -> Self {
        Chunk { entries: Vec::new(), responders: Vec::new(), bytes: 0 }
    }
}

pub(crate) fn input(entry: Entry) -> io::Result<(Position, Input)> {
    let at = position(&entry.log_id);
    let input = match entry.payload {
        EntryPayload::Blank => Input::Blank,
        EntryPayload::Normal(payload) => Input::Batch(decode_batch(&payload).map_err(io_error)?),
        EntryPayload::Membership(membership) => {
            let stored = StoredMembership::new(Some(entry.log_id), membership);
            Input::Membership(encode_membership(&stored))
        }
    };
    Ok((at, input))
}

impl<R: Runtime> RaftStateMachine<Types<R>> for StateMachine<R> {
    type SnapshotData = SnapshotHandle;
    type SnapshotBuilder = Builder<R>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.state.applied_state()
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types<R>>>> + Unpin + OptionalSend,
    {
        let mut chunk = Chunk::<R>::default();
        while let Some((entry, responder)) = entries.try_next().await? {
            if chunk.entries.last().is_some_and(|last| last.log_id.leader_id != entry.log_id.leader_id) {
                self.apply_chunk(&mut chunk).await?;
            }
            let mut marker = None;
            if let EntryPayload::Normal(payload) = &entry.payload {
                chunk.bytes += payload.0.len();
                marker = (*payload == *MARKER).then(|| position(&entry.log_id));
            }
            chunk.entries.push(entry);
            chunk.responders.push(responder);
            if marker.is_some() || chunk.entries.len() >= CHUNK_ENTRIES || chunk.bytes >= CHUNK_BYTES {
                self.apply_chunk(&mut chunk).await?;
            }
            if let Some(marker) = marker {
                let state = self.state.clone();
                R::in_place(move || state.pins.marker_applied(marker, &*state.snapshots.data())).await;
            }
        }
        self.apply_chunk(&mut chunk).await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder<R>> {
        let builder = self.get_snapshot_builder().await;
        Some(if force { builder } else { builder.optional() })
    }

    async fn get_snapshot_builder(&mut self) -> Builder<R> {
        Builder::new(self.state.clone(), self.started).await
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, handle: SnapshotHandle) -> io::Result<()> {
        let _no_checkpoint = self.state.checkpointing.lock().await;
        let (state, expected, now) = (self.state.clone(), meta.last_log_id, self.started.elapsed());
        let installed = R::blocking(move || {
            handle.install(&state.snapshots).map_err(io_error)?;
            if planted(Bug::ForgetRequestIds) {
                forget_requests(&*state.snapshots.data()).map_err(io_error)?;
            }
            let applied = state.reopen().map_err(io_error)?;
            if applied != expected.as_ref().map(position) {
                return Err(io::Error::other(format!(
                    "snapshot is at position {applied:?}, expected {expected:?}"
                )));
            }
            state.snapshots.adopt(&handle, now).map_err(io_error)?;
            state.growth.reset();
            Ok(())
        })
        .await;
        let table = self.state.table();
        self.clocks.log.follow(table.log_time(), table.steps(), None, R::clocks());
        *self.state.installed.lock().unpoisoned() = Some(R::uptime());
        installed
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let Some(stored) = self.state.snapshots.current() else { return Ok(None) };
        builder::described(SnapshotHandle::new(self.state.snapshots.clone(), stored)).map(Some)
    }
}

/// The planted bug [`Bug::ForgetRequestIds`].
fn forget_requests(data: &dyn ApplicationDataStorage) -> crate::Result<()> {
    let mut counters = read_counters(&*data.view())?;
    let mut batch = WriteBatch::default();
    counters.requests_start = counters.requests_end;
    batch.put(Keyspace::Meta, layout::COUNTERS, encode_counters(&counters));
    Ok(data.write(batch, Durability::Now)?)
}

impl<R: Runtime> StateMachine<R> {
    /// Takes a snapshot of all applied entries, so that the log can be purged up to that position.
    ///
    /// # Errors
    /// Fails if the snapshot cannot be stored.
    pub(crate) async fn store_applied(&mut self) -> crate::Result<()> {
        let failed = |error: io::Error| {
            crate::Error::Internal(format!("failed to persist the applied state: {error}"))
        };
        self.get_snapshot_builder().await.build_snapshot().await.map_err(failed)?;
        let stored = self.state.snapshots.restorable().get();
        if stored.map(|at| at.index) < self.state.applied().map(|at| at.index) {
            return Err(crate::Error::Internal("failed to persist the applied state".to_owned()));
        }
        Ok(())
    }
}
