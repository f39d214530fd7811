//! Sends and receives a snapshot as the files of its checkpoint. Unlike the portable file, that takes no space on the
//! leader, and one copy on the follower. Times are uptimes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use odgm_storage::snapshot::checkpoint_stream::{CheckpointReceiver, CheckpointSource};
use odgm_storage::snapshot::{SnapshotMeta, checkpoints};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_storage::{Error, Result};
use uuid::Uuid;

use super::{ReplicaData, SnapshotSet};

/// A smaller checkpoint is sent as a portable file, which is compressed and has no dead rows.
pub const MIN_STREAMED_BYTES: u64 = 16 << 20;
/// How long each side keeps an interrupted transfer.
const RESUME_TIME: Duration = Duration::from_secs(60);

/// The transfers of a replica, each with the time of its last use.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    sent: BTreeMap<Uuid, (Arc<CheckpointSource>, Duration)>,
    interrupted: Option<(CheckpointReceiver, Duration)>,
}

impl SnapshotSet {
    pub(crate) fn has_checkpoint(&self, id: Uuid) -> bool {
        self.held(id).is_some_and(|held| held.checkpoint.is_some())
    }

    /// Returns the size of the stream of a checkpoint, or 0 if the portable file is to be sent.
    pub(crate) fn offered_bytes(&self, id: Uuid) -> u64 {
        let source = CheckpointSource::open(&checkpoints::path(&self.dir, id));
        source.ok().map(|source| source.bytes()).filter(|bytes| *bytes >= MIN_STREAMED_BYTES).unwrap_or(0)
    }

    /// Returns the stream of a checkpoint, and keeps that for a while.
    pub(crate) fn source(&self, id: Uuid, uptime: Duration) -> Result<Arc<CheckpointSource>> {
        let known = self.transfers.lock().unpoisoned().sent.get(&id).map(|(source, _)| source.clone());
        let source = known
            .map_or_else(|| CheckpointSource::open(&checkpoints::path(&self.dir, id)).map(Arc::new), Ok)?;
        self.transfers.lock().unpoisoned().sent.insert(id, (source.clone(), uptime));
        Ok(source)
    }

    pub(crate) fn is_being_sent(&self, id: Uuid) -> bool {
        self.transfers.lock().unpoisoned().sent.contains_key(&id)
    }

    /// Forgets the transfers that nobody has continued.
    pub(crate) fn expire_transfers(&self, uptime: Duration) {
        let mut transfers = self.transfers.lock().unpoisoned();
        transfers.sent.retain(|_, (_, used)| uptime < *used + RESUME_TIME);
        let abandoned = transfers.interrupted.take_if(|(_, used)| uptime >= *used + RESUME_TIME);
        drop(transfers);
        drop(abandoned);
    }

    /// Lets a checkpoint be removed, because a follower has installed it.
    pub(crate) fn end_sending(&self, id: Uuid) {
        self.transfers.lock().unpoisoned().sent.remove(&id);
    }

    /// Reads all of the current snapshot, and fails if any of it is damaged.
    pub(crate) fn verify(&self) -> Result<()> {
        let _not_removed = self.writing.lock().unpoisoned();
        let current = self.state.lock().unpoisoned().current.clone();
        let current = current.ok_or_else(|| Error::NotFound { what: "a snapshot".to_owned() })?;
        match (&self.data, current.checkpoint) {
            (ReplicaData::Checkpointed(data), Some(path)) => data.verify_checkpoint(&path).map(drop),
            _ => {
                let read = std::io::copy(&mut self.store.read(current.meta.id)?, &mut std::io::sink());
                read.map(drop).map_err(|error| Error::io("read", &self.dir, error))
            }
        }
    }

    /// Continues an interrupted transfer of this checkpoint, or starts one.
    pub(crate) fn receiver(&self, id: Uuid) -> CheckpointReceiver {
        let (path, earlier) =
            (checkpoints::path(&self.dir, id), self.transfers.lock().unpoisoned().interrupted.take());
        earlier
            .map(|(receiver, _)| receiver)
            .filter(|it| it.path() == path)
            .unwrap_or_else(|| CheckpointReceiver::new(path))
    }

    pub(crate) fn interrupt(&self, receiver: CheckpointReceiver, uptime: Duration) {
        self.transfers.lock().unpoisoned().interrupted = Some((receiver, uptime));
    }

    /// Verifies a received checkpoint. From then on, a restart installs it.
    pub(crate) fn complete(&self, receiver: &CheckpointReceiver, meta: &SnapshotMeta) -> Result<()> {
        receiver.finish()?;
        checkpoints::write_note(&self.dir, meta)
    }

    /// Removes a received checkpoint if it was not installed.
    pub(crate) fn discard_unused(&self, id: Uuid) -> Result<()> {
        if self.has_checkpoint(id) { Ok(()) } else { checkpoints::remove(&checkpoints::path(&self.dir, id)) }
    }
}
