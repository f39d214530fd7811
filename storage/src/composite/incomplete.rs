//! The incomplete flag of a replica whose log may lack acknowledged entries, because the machine stopped
//! before they were synced. The flag persists across restarts until it is explicitly cleared.

use std::path::{Path, PathBuf};

use super::CompositeStorage;
use super::replica_files::{self, INCOMPLETE};
use crate::Result;
use crate::disk::OpenMode;
use crate::error::if_found;
use crate::log::{GroupId, SYSTEM};

fn path(replica: &Path) -> PathBuf {
    replica.join(INCOMPLETE)
}

impl CompositeStorage {
    /// Durably flags every replica whose log may lack entries, and returns their number. These are all
    /// replicas that have a log, except that of the system shard, which is always synced. Blocks on disk I/O.
    ///
    /// # Errors
    /// Any disk error.
    pub fn mark_incomplete(&self) -> Result<usize> {
        let logged = self.log.groups();
        let may_lack = |group: &GroupId| *group != SYSTEM && logged.contains(group);
        let replicas: Vec<_> = self
            .replicas()?
            .into_iter()
            .filter(|(group, replica)| {
                // The data layer decides whether a journal is synced.
                may_lack(group) && !replica_files::is_journaled(&self.shard_dir(*group, *replica))
            })
            .collect();
        for (group, replica) in &replicas {
            replica_files::write(&*self.disk, &self.shard_dir(*group, *replica), INCOMPLETE, b"")?;
        }
        Ok(replicas.len())
    }

    /// Returns whether a replica may lack entries that it acknowledged. Blocks on disk I/O.
    ///
    /// # Errors
    /// Any disk error.
    pub fn is_incomplete(&self, group: GroupId, replica: u64) -> Result<bool> {
        let marker = path(&self.shard_dir(group, replica));
        Ok(if_found(self.disk.open(&marker, OpenMode::Read))?.is_some())
    }

    /// Durably clears the flag, once the replica has recovered the entries that it acknowledged or their loss
    /// has been accepted. Blocks on disk I/O.
    ///
    /// # Errors
    /// Any disk error.
    pub fn set_complete(&self, group: GroupId, replica: u64) -> Result<()> {
        let dir = self.shard_dir(group, replica);
        self.disk.remove(&path(&dir))?;
        self.disk.sync_dir(&dir)
    }
}
