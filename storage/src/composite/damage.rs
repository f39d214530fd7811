//! Damaged replicas: finding them, and replacing their data with a snapshot from another replica.
//!
//! The snapshot is received in `refill/` in the replica's directory. Renaming that to `refilled/` commits the
//! replacement, and the next open of the replica completes it. The log and the vote are not touched.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use super::directory::CHECKPOINTS;
use super::health::Damage;
use crate::aside;
use crate::composite::damaged_replica::{DamagedLog, DamagedReplica};
use crate::composite::{CompositeStorage, LOG, LogBackend, ShardStorage, SnapshotBackend};
use crate::data::{Direction, Keyspace};
use crate::disk::OpenMode;
use crate::log::GroupId;
use crate::snapshot::{FileSnapshots, RaftSnapshotStorage};
use crate::{Error, Result};

const REFILL: &str = "refill";
const REFILLED: &str = "refilled";
/// Marks a replica whose data is read in full at its next open.
const VERIFY: &str = "verify";
/// Marks a replica in whose data the doctor has found damage.
pub(crate) const DAMAGED: &str = "damaged";

impl CompositeStorage {
    /// Returns the groups whose replica is known to be damaged. Never blocks.
    pub fn damage(&self) -> BTreeMap<GroupId, Damage> {
        self.meter.faults.damage()
    }

    /// Returns the reader for the files of a damaged replica. Blocks on disk I/O.
    ///
    /// # Errors
    /// [`Error::Locked`] if the replica is open, or any disk error.
    pub fn damaged_replica(&self, group: GroupId, replica: u64) -> Result<DamagedReplica> {
        self.check_closed(group, replica)?;
        // No segment is freed while a group is damaged, so the files can be read beside the writer.
        let log = match self.log.group(group) {
            Err(Error::Corrupt { .. }) if self.options.log.backend == LogBackend::AppendLog => {
                DamagedLog::read(&self.dir.join(LOG))?
            }
            _ => DamagedLog::of(self.log.clone()),
        };
        let dir = self.shard_dir(group, replica);
        Ok(DamagedReplica { group, layers: self.layers_of(&dir), dir, log, payloads: None })
    }

    /// Returns an empty store for the snapshot that will replace the data of a replica. Blocks on disk I/O.
    ///
    /// # Errors
    /// Any disk error.
    pub fn begin_refill(&self, group: GroupId, replica: u64) -> Result<Arc<dyn RaftSnapshotStorage>> {
        let dir = self.shard_dir(group, replica).join(REFILL);
        aside::remove(&dir)?;
        Ok(FileSnapshots::open(self.disk.clone(), &dir, self.options.snapshot.options.clone())?)
    }

    /// Makes the next open of a replica replace its data and snapshots with the snapshot in the store of
    /// [`CompositeStorage::begin_refill`]. Durable on return.
    ///
    /// # Errors
    /// Any disk error.
    pub fn commit_refill(&self, group: GroupId, replica: u64) -> Result<()> {
        let dir = self.shard_dir(group, replica);
        aside::remove(&dir.join(REFILLED))?;
        self.disk.rename(&dir.join(REFILL), &dir.join(REFILLED))?;
        self.disk.sync_dir(&dir)?;
        self.meter.faults.forget(group);
        Ok(())
    }

    /// Completes a committed replacement, if there is one. After a crash it starts over.
    pub(super) fn complete_refill(&self, group: GroupId, replica: u64) -> Result<()> {
        let dir = self.shard_dir(group, replica);
        let refilled = dir.join(REFILLED);
        if !refilled.exists() {
            return Ok(());
        }
        self.check_closed(group, replica)?;
        ["data", CHECKPOINTS, "snapshots", VERIFY, DAMAGED]
            .iter()
            .try_for_each(|name| aside::remove(&dir.join(name)))?;
        self.meter.faults.forget(group);
        match self.layers_of(&dir).snapshot {
            // A replica whose data is older than its snapshot imports the snapshot when it starts.
            SnapshotBackend::CompressedFile => self.disk.rename(&refilled, &dir.join("snapshots"))?,
            SnapshotBackend::MemorySnapshot => {
                self.import(&refilled, &dir)?;
                self.disk.rename(&refilled, &dir.join(REFILL))?;
                self.disk.sync_dir(&dir)?;
                aside::remove(&dir.join(REFILL))?;
            }
        }
        self.disk.sync_dir(&dir)
    }

    fn import(&self, snapshots: &Path, replica: &Path) -> Result<()> {
        let store = FileSnapshots::open(self.disk.clone(), snapshots, self.options.snapshot.options.clone())?;
        let Some(snapshot) = store.latest()? else { return Ok(()) };
        let data = self.open_data(replica)?;
        let mut import = data.import()?;
        import.read(&mut *store.read(snapshot.meta.id)?)?;
        import.finish()?;
        data.close()
    }

    /// Like [`CompositeStorage::remove_shard`], but keeps the replica's files in `damaged/`.
    ///
    /// # Errors
    /// [`Error::Locked`] if the replica is open, or any error from a layer.
    pub fn set_shard_aside(&self, group: GroupId, replica: u64) -> Result<()> {
        self.check_closed(group, replica)?;
        let dir = self.shard_dir(group, replica);
        for path in
            ["data", CHECKPOINTS, "snapshots"].map(|name| dir.join(name)).iter().filter(|path| path.exists())
        {
            aside::move_aside(&self.dir, path)?;
        }
        self.remove_shard(group, replica)
    }

    /// Makes the next process verify the replicas whose data layer has failed. A Fjall worker that meets a damaged
    /// table fails its database without reporting why, and would do so again after every restart.
    ///
    /// # Errors
    /// Any disk error.
    pub fn verify_failed_replicas_at_next_open(&self) -> Result<()> {
        let failed = self.meter.faults.with_failed_data();
        for (group, replica) in self.replicas()?.into_iter().filter(|(group, _)| failed.contains(group)) {
            self.disk.open(&self.shard_dir(group, replica).join(VERIFY), OpenMode::Create)?;
        }
        Ok(())
    }

    /// Reads all rows of a marked replica. Its meter records the damage.
    pub(super) fn verify_if_marked(&self, shard: &ShardStorage) -> Result<()> {
        let mark = self.shard_dir(shard.group, shard.replica).join(VERIFY);
        if !mark.exists() {
            return Ok(());
        }
        let view = shard.data.view();
        let rows = |keyspace| view.scan(keyspace, Bound::Unbounded, Bound::Unbounded, Direction::Forward);
        let is_intact = Keyspace::ALL.into_iter().flat_map(rows).all(|row| row.is_ok());
        if is_intact { self.disk.remove(&mark) } else { Ok(()) }
    }
}
