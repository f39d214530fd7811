//! The replicas without a Raft log: their journal in the node's log, and the writes that a machine crash costs them if
//! they are not synced.

use super::replica_files::{self, JOURNALED, RENUMBERED};
use super::{CompositeStorage, DataBackend, LogBackend, ShardStorage};
use crate::data::Durability;
use crate::data::fjall::Payloads;
use crate::log::{GroupId, LogSpace, SYSTEM, boot, wait_durable};
use crate::{Error, Result};

/// The file of [`boot`]. In the data directory itself, it exists while these replicas are not synced.
const BOOT: &str = "boot";

impl CompositeStorage {
    /// Lets the layers write what versions before 0.4 cannot read.
    pub fn exclude_earlier_versions(&self, payloads: Payloads) {
        self.engine.iter().for_each(|engine| engine.exclude_earlier_versions(payloads));
    }

    /// Journals the data of a replica in the log of its group, now and after every later open. The group must not use
    /// that log itself, and versions before 0.4 must never open the directory again. Blocks on disk I/O.
    ///
    /// # Errors
    /// Any error from a layer. After [`Error::Full`], the replica continues with its earlier journal.
    pub fn journal_in_log(&self, group: GroupId, replica: u64) -> Result<()> {
        let (shard, dir) = (self.shard(group, replica)?, self.shard_dir(group, replica));
        if shard.backend == DataBackend::Memory || self.options.log.backend == LogBackend::MemoryLog {
            return Ok(());
        }
        if !replica_files::is_journaled(&dir) {
            replica_files::write(&*self.disk, &dir, JOURNALED, b"")?;
            self.disk.sync_dir(dir.parent().unwrap_or(&dir))?;
        }
        shard.data.journal_in(shard.log.clone())
    }

    /// Gives a replica that is being opened its journal.
    pub(super) fn repeat_journal(&self, shard: &ShardStorage) -> Result<()> {
        if !replica_files::is_journaled(&self.shard_dir(shard.group, shard.replica)) {
            return Ok(());
        }
        match shard.data.journal_in(shard.log.clone()) {
            // The earlier journal is still in use, so the log has no batch.
            Err(Error::Full { .. }) => Ok(()),
            repeated => repeated,
        }
    }

    /// Records how durable the writes of the replicas without a Raft log are during this boot of the machine. First
    /// marks those as renumbered that may have lost writes since the last call, and returns their number. Blocks on
    /// disk I/O.
    ///
    /// # Errors
    /// Any disk error.
    pub fn note_durability(&self, durability: Durability, boot: &str) -> Result<usize> {
        let was_unsynced = self.dir.join(BOOT).exists();
        let mut replicas = Vec::new();
        if was_unsynced && !boot::kept(&*self.disk, &self.dir, boot, self.log.was_closed_cleanly())? {
            replicas = self.replicas()?;
            replicas.retain(|(group, _)| self.log.group(*group).is_ok_and(|log| log.vote().is_none()));
        }
        for (group, replica) in &replicas {
            replica_files::write(&*self.disk, &self.shard_dir(*group, *replica), RENUMBERED, b"")?;
        }
        if durability == Durability::Later {
            boot::note(&*self.disk, &self.dir, boot)?;
            // Durably mark the log as not closed cleanly, regardless of what a power failure discards.
            if let (Ok(log), false) = (self.log.group(SYSTEM), self.log.space() == LogSpace::Exhausted) {
                wait_durable(|durable| log.sync(durable))?;
            }
        } else if was_unsynced {
            self.disk.remove(&self.dir.join(BOOT))?;
        }
        Ok(replicas.len())
    }

    /// Returns whether a replica has lost changes whose revisions it would reuse, so that its collection needs a new
    /// incarnation. Blocks on disk I/O.
    pub fn is_renumbered(&self, group: GroupId, replica: u64) -> bool {
        self.shard_dir(group, replica).join(RENUMBERED).exists()
    }

    /// Records that the collection of a renumbered replica has a new incarnation. Blocks on disk I/O.
    ///
    /// # Errors
    /// Any disk error.
    pub fn set_renewed(&self, group: GroupId, replica: u64) -> Result<()> {
        let dir = self.shard_dir(group, replica);
        self.disk.remove(&dir.join(RENUMBERED))?;
        self.disk.sync_dir(&dir)
    }
}
