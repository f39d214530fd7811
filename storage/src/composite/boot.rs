//! Determines whether acknowledged log entries survived a shutdown. Under a policy that does not sync, they
//! may exist only in the cache of the operating system, which a reboot discards.

use super::directory::LOG;
use super::{CompositeStorage, LogBackend};
use crate::Result;
use crate::log::{LogSpace, SYSTEM, SyncPolicy, boot, wait_durable};

/// Prefix of the boot record if the log was not synced during that boot.
const UNSYNCED: &str = "unsynced ";

impl CompositeStorage {
    /// Returns whether the log still holds everything acknowledged before it was opened. That is the case if
    /// it was closed cleanly, was fully synced, or was written during `boot`, the current boot of the
    /// operating system.
    ///
    /// # Errors
    /// Any disk error.
    pub fn log_kept(&self, boot: &str) -> Result<bool> {
        if self.log.was_closed_cleanly() != Some(false) {
            return Ok(true);
        }
        let noted = boot::noted(&*self.disk, &self.dir.join(LOG))?;
        Ok(match noted.as_deref().map(|noted| (noted, noted.strip_prefix(UNSYNCED))) {
            Some((_, Some(of))) => of == boot,
            // The record is from a synced log, or from a version that did not record the policy. Assume that
            // the policy is unchanged.
            Some((of, None)) => self.syncs() || of == boot,
            None => self.syncs(),
        })
    }

    /// Durably records the current boot and sync policy, for [`CompositeStorage::log_kept`].
    ///
    /// # Errors
    /// Any disk error.
    pub fn note_boot(&self, boot: &str) -> Result<()> {
        let dir = self.dir.join(LOG);
        self.disk.create_dir_all(&dir)?;
        if self.syncs() {
            return boot::note(&*self.disk, &dir, boot);
        }
        boot::note(&*self.disk, &dir, &format!("{UNSYNCED}{boot}"))?;
        // Durably mark the log as not closed cleanly, regardless of what a power failure discards.
        match self.log.group(SYSTEM) {
            Ok(log) if self.log.space() != LogSpace::Exhausted => wait_durable(|durable| log.sync(durable)),
            _ => Ok(()),
        }
    }

    /// Returns whether the log syncs before it acknowledges.
    fn syncs(&self) -> bool {
        let log = &self.options.log;
        let policy = if log.backend == LogBackend::Fjall { log.fjall.sync } else { log.options.sync };
        policy != SyncPolicy::None
    }
}
