//! The files of a simulated node's replicas, with the damage that they can suffer.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};

use odgm_shard_protocol::object::{GroupId, ReplicaId};
use odgm_shard_server::cluster::Replication;
use odgm_shard_server::state::Position;
use odgm_shard_server::state::counters::Counters;
use odgm_shard_server::supervision::{Disposal, ReplicaFiles};
use odgm_storage::composite::Damage;
use odgm_storage::data::ApplicationDataStorage;
use odgm_storage::disk::{Disk, OpenMode, SimDisk};
use odgm_storage::log::{self, AppendLog, AppendOnlyLogStorage};
use odgm_storage::snapshot::{Compression, FileSnapshots, RaftSnapshotStorage, SnapshotStoreOptions};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_storage::{Error, Result};

use super::data::{CrashingData, Remains};
use super::facts::{Seen, Spot};
use super::surroundings::Surroundings;

/// The directory of a node's ledger.
pub(super) const DIR: &str = "/volume";

/// The state of a replica's directory. It outlives the process, and each change is atomic and durable.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Directory {
    pub(crate) damage: Option<Damage>,
    /// Whether writes meet the damage too, which stops the replica. Otherwise a read has found it.
    pub(crate) fails_writes: bool,
    /// The numbers of the snapshot store in use, and of the newest one.
    store: u64,
    newest: u64,
}

/// The directories of a node, by group.
pub(crate) type Directories = Arc<Mutex<BTreeMap<u64, Directory>>>;

/// The files as one process sees them.
pub(super) struct Files {
    pub(super) node: u64,
    pub(super) around: Surroundings,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) log: Arc<AppendLog>,
    pub(super) data: Arc<Mutex<BTreeMap<u64, Arc<CrashingData>>>>,
    pub(super) directories: Directories,
}

impl Files {
    pub(super) fn open_data(&self, group: u64, remains: Option<&Remains>) -> Result<()> {
        let (oracle, kind, at) =
            (self.around.oracle.clone(), self.around.plan.kind, Spot { node: self.node, group });
        let sink = Arc::new(move |state, counters: Counters| {
            if let (Replication::Raft, Some(position)) = (kind, counters.applied) {
                oracle.see(at, Seen::Applied { position, state, revision: counters.revision });
            }
        });
        let directories = self.directories.clone();
        let fails = move || {
            directories.lock().unpoisoned().get(&group).is_some_and(|directory| directory.fails_writes)
        };
        self.data.lock().unpoisoned().insert(group, CrashingData::open(remains, sink, Box::new(fails))?);
        Ok(())
    }

    pub(super) fn directory(&self, group: u64) -> Directory {
        self.change(group, |_| ())
    }

    pub(super) fn snapshots(&self, group: u64) -> Result<Arc<dyn RaftSnapshotStorage>> {
        self.store(group, self.directory(group).store)
    }

    fn change(&self, group: u64, change: impl FnOnce(&mut Directory)) -> Directory {
        let mut directories = self.directories.lock().unpoisoned();
        let directory = directories.entry(group).or_default();
        change(directory);
        *directory
    }

    fn store(&self, group: u64, number: u64) -> Result<Arc<dyn RaftSnapshotStorage>> {
        let options =
            SnapshotStoreOptions { compression: Compression::None, ..SnapshotStoreOptions::default() };
        Ok(FileSnapshots::open(
            self.disk.clone(),
            &PathBuf::from(format!("/group-{group}/snapshots-{number}")),
            options,
        )?)
    }

    /// Leaves a replica with empty data and its newest snapshot store.
    fn renew(&self, group: u64) -> Result<()> {
        self.change(group, |directory| {
            *directory =
                Directory { store: directory.newest, newest: directory.newest, ..Directory::default() }
        });
        self.open_data(group, None)
    }
}

impl ReplicaFiles for Files {
    /// The runtime delays every blocking call while the disk hangs.
    fn probe(&self) -> Result<()> {
        Ok(())
    }

    fn data(&self, group: GroupId, _: ReplicaId) -> Result<Arc<dyn ApplicationDataStorage>> {
        Ok(self.data.lock().unpoisoned()[&group.0].clone())
    }

    fn purged(&self, group: GroupId) -> Result<Option<Position>> {
        Ok(self.log.group(log::GroupId(group.0))?.state().purged)
    }

    fn begin_refill(&self, group: GroupId, _: ReplicaId) -> Result<Arc<dyn RaftSnapshotStorage>> {
        self.store(group.0, self.change(group.0, |directory| directory.newest += 1).newest)
    }

    fn commit_refill(&self, group: GroupId, _: ReplicaId) -> Result<()> {
        self.around.oracle.note(|| format!("node {} refills group {group}", self.node));
        self.renew(group.0)
    }

    fn remove(&self, group: GroupId, _: Disposal) -> Result<()> {
        let outcome = Arc::new(OnceLock::new());
        let done = outcome.clone();
        self.log.remove_group(log::GroupId(group.0), Box::new(move |removed| drop(done.set(removed))));
        while outcome.get().is_none() && self.log.step() {}
        outcome.get().cloned().unwrap_or(Err(Error::Closed))?;
        self.around.oracle.see(Spot { node: self.node, group: group.0 }, Seen::Wiped);
        self.change(group.0, |directory| directory.newest += 1);
        self.renew(group.0)
    }
}

/// Copies the ledger of a lost disk to the new one. A real node with a new disk gets a new id, so it is not
/// mistaken for a restored node. A simulated node keeps its id and would be.
pub(super) fn keep_ledger(lost: &SimDisk, new: &SimDisk) -> Result<()> {
    let dir = Path::new(DIR);
    new.create_dir_all(dir)?;
    for path in ["generation.0", "generation.1"].map(|name| dir.join(name)) {
        if let Some(bytes) = lost.bytes(&path) {
            let file = new.open(&path, OpenMode::Create)?;
            file.write_at(&bytes, 0)?;
            file.sync_all()?;
        }
    }
    new.sync_dir(dir)
}
