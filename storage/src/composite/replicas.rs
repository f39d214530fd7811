//! Marking, listing and removal of the replicas on disk.

use std::path::Path;

use super::directory::SHARDS;
use crate::aside;
use crate::composite::{CompositeStorage, Layers, LogBackend, removal, shard};
use crate::disk::OpenMode;
use crate::log::{GroupId, wait_durable};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

impl CompositeStorage {
    /// Makes a replica keep its data in memory, from its first open on. Returns whether it already did. Durable on
    /// return.
    ///
    /// # Errors
    /// Any disk error.
    pub fn keep_in_memory(&self, group: GroupId, replica: u64) -> Result<bool> {
        let dir = self.shard_dir(group, replica);
        if Layers::is_kept_in_memory(&dir) {
            return Ok(true);
        }
        self.disk.create_dir_all(&dir)?;
        self.disk.open(&dir.join(Layers::MEMORY_MARKER), OpenMode::Create)?;
        self.disk.sync_dir(&dir)?;
        self.disk.sync_dir(&self.dir.join(SHARDS)).map(|()| false)
    }

    /// Removes a replica from the log and the disk. The replica must not be open. Blocks on disk I/O. Once
    /// started, the removal always completes: after a crash, the next open resumes it.
    ///
    /// # Errors
    /// [`Error::Locked`] if the replica is open, or any error from a layer.
    pub fn remove_shard(&self, group: GroupId, replica: u64) -> Result<()> {
        let dir = self.shard_dir(group, replica);
        let (lock, _) = self.locks.of(group, replica);
        let _guard = lock.lock().unpoisoned();
        self.check_closed(group, replica)?;
        self.shards().remove(&(group, replica));
        let removed = removal::marked(&dir);
        match self.disk.rename(&dir, &removed) {
            Err(Error::NotFound { .. }) => {}
            renamed => renamed.and_then(|()| self.disk.sync_dir(&self.dir.join(SHARDS)))?,
        }
        removal::finish(&*self.log, group, &removed)?;
        self.meter.faults.forget(group);
        Ok(())
    }

    /// Fails if a layer of the replica, or a view of its data, is in use.
    pub(super) fn check_closed(&self, group: GroupId, replica: u64) -> Result<()> {
        let path = self.shard_dir(group, replica);
        let is_held = self.shards().get(&(group, replica)).is_some_and(shard::Open::is_held);
        match is_held || self.engine.as_ref().is_some_and(|engine| engine.is_in_use(&path)) {
            true => Err(Error::Locked { path }),
            false => Ok(()),
        }
    }

    /// Returns the replicas that have files on disk, whether open or not. Blocks on disk I/O.
    ///
    /// # Errors
    /// Any disk error.
    pub fn replicas(&self) -> Result<Vec<(GroupId, u64)>> {
        let names = self.disk.list(&self.dir.join(SHARDS))?;
        Ok(names.iter().filter_map(|name| shard::replica_of(name)).collect())
    }

    /// Abandons all replicas, none of which may be open, and returns their number. Their groups are removed
    /// from the log and their directories are moved to `damaged/`. With an in-memory log the directories are
    /// useless and are deleted instead. Blocks on disk I/O. Calling it again after a crash resumes the
    /// operation.
    ///
    /// # Errors
    /// Any log or disk error.
    pub fn give_up_replicas(&self) -> Result<usize> {
        if self.options.log.backend == LogBackend::MemoryLog {
            return self.remove_replicas();
        }
        self.end_replicas(|replica| aside::move_aside(&self.dir, replica).map(drop))
    }

    /// Abandons the replicas for which `is_kept` is false, as [`CompositeStorage::give_up_replicas`] does, and
    /// removes every group without a remaining replica from the log. No replica may be open.
    ///
    /// # Errors
    /// Any log or disk error.
    pub fn give_up_others(&self, is_kept: impl Fn(GroupId, u64) -> bool) -> Result<()> {
        let (kept, others): (Vec<_>, Vec<_>) =
            self.replicas()?.into_iter().partition(|(group, replica)| is_kept(*group, *replica));
        // Data without its log would look like an intact replica, so the directories go first.
        for (group, replica) in others {
            aside::move_aside(&self.dir, &self.shard_dir(group, replica))?;
        }
        let mut groups = self.log.groups();
        groups.retain(|group| kept.iter().all(|(kept, _)| kept != group));
        groups.into_iter().try_for_each(|group| self.remove_log(group))
    }

    /// Durably removes the log of a group, which also clears its damage. Its replica must not be open.
    ///
    /// # Errors
    /// Any log error.
    pub fn remove_log(&self, group: GroupId) -> Result<()> {
        wait_durable(|durable| {
            self.log.remove_group(group, durable);
            Ok(())
        })
    }

    /// Removes all replicas, none of which may be open, and returns their number. Blocks on disk I/O. Calling
    /// it again after a crash resumes the operation.
    ///
    /// # Errors
    /// Any log or disk error.
    pub fn remove_replicas(&self) -> Result<usize> {
        self.end_replicas(aside::remove)
    }

    fn end_replicas(&self, end: impl Fn(&Path) -> Result<()>) -> Result<usize> {
        self.log.groups().into_iter().try_for_each(|group| self.remove_log(group))?;
        let mut count = 0;
        for name in self.disk.list(&self.dir.join(SHARDS))? {
            end(&self.dir.join(SHARDS).join(&name))?;
            count += 1;
        }
        Ok(count)
    }
}
