//! Migration of the log of all groups. Both backends use the same directory with distinct file names: the new
//! log is written next to the old one, closed, and compared with it.

use std::sync::Arc;

use serde::Serialize;

use super::{MEMORY_LOG, refused};
use crate::aside;
use crate::composite::{Layers, LogBackend, LogLayer};
use crate::disk::{Disk, RealDisk};
use crate::doctor::backends::files;
use crate::doctor::{Doctor, Severity, log};
use crate::log::{AppendOnlyLogStorage, GroupId, RaftLogStorage, wait_durable};
use crate::{Error, Result};

/// Maximum payload held in memory at a time.
const CHUNK_BYTES: u64 = 4 << 20;

/// Result of a log migration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LogMigration {
    /// The previous backend.
    pub from: LogBackend,
    /// The new backend.
    pub to: LogBackend,
    /// Number of groups migrated.
    pub groups: u64,
    /// Number of entries migrated.
    pub entries: u64,
}

impl Doctor {
    /// Migrates all groups of the log, with their votes, entries and positions, to another backend. Durable
    /// on return. If interrupted, the node keeps its old log and the migration can be run again. If `to` is
    /// already the current backend, removes the leftovers of an interrupted migration.
    ///
    /// # Errors
    /// [`Error::Refused`] if the log is not persistent, is damaged, or was not closed cleanly (start and stop
    /// the node first); nothing is changed in that case. Otherwise, any error from either log.
    pub fn migrate_log(&self, to: LogBackend, options: &LogLayer) -> Result<LogMigration> {
        let layers = self.listed()?;
        let from = layers.log;
        if [from, to].contains(&LogBackend::MemoryLog) {
            return Err(refused(MEMORY_LOG));
        }
        let dir = self.log_dir();
        let unused = if from == to { other(to) } else { to };
        if from != to {
            self.refuse_damaged_log()?;
        }
        for path in files(unused, &dir)? {
            aside::remove(&path)?;
        }
        let mut moved = LogMigration { from, to, groups: 0, entries: 0 };
        if from == to {
            return Ok(moved);
        }
        // Nothing is written to the old log, so its record of a clean close stays valid.
        let source = log::open(from, &dir, options)?;
        if source.was_closed_cleanly() == Some(false) {
            return Err(refused("the log was not closed cleanly: start and stop the node first"));
        }
        let target = log::open(to, &dir, options)?;
        for group in source.groups() {
            moved.groups += 1;
            moved.entries += copy(group, &*source.group(group)?, &*target.group(group)?)?;
        }
        target.close()?;
        drop(target);
        let target = log::open(to, &dir, options)?;
        compare(&*source, &*target)?;
        target.close()?;
        drop((source, target));
        RealDisk.sync_dir(&dir)?;
        Layers { log: to, ..layers }.write(&RealDisk, &self.dir)?;
        for path in files(from, &dir)? {
            aside::remove(&path)?;
        }
        Ok(moved)
    }

    fn refuse_damaged_log(&self) -> Result<()> {
        let report = self.check_log()?;
        let damage = report.findings.iter().find(|finding| finding.severity == Severity::Damage);
        damage.map_or(Ok(()), |finding| {
            let (path, what) = (finding.path.display(), &finding.what);
            Err(refused(format!("the log is damaged: {what} in {path}")))
        })
    }
}

fn other(backend: LogBackend) -> LogBackend {
    match backend {
        LogBackend::AppendLog => LogBackend::Fjall,
        LogBackend::Fjall | LogBackend::MemoryLog => LogBackend::AppendLog,
    }
}

/// Copies a group and returns its number of entries.
fn copy(group: GroupId, from: &dyn RaftLogStorage, to: &dyn RaftLogStorage) -> Result<u64> {
    if let Some(vote) = from.vote() {
        wait_durable(|durable| to.save_vote(vote, durable))?;
    }
    if let Some(purged) = from.state().purged {
        to.purge(purged)?;
    }
    let mut entries = 0;
    each_chunk(from, |chunk| {
        entries += chunk.len() as u64;
        wait_durable(|durable| to.append(chunk, durable))
    })?;
    to.save_committed(from.committed())?;
    let held = from.statistics().entries;
    if entries != held {
        let what = format!("read only {entries} of {held} entries of group {}", group.0);
        return Err(Error::Engine(what));
    }
    Ok(entries)
}

fn each_chunk(
    log: &dyn RaftLogStorage,
    mut take: impl FnMut(Vec<crate::log::LogEntry>) -> Result<()>,
) -> Result<()> {
    let mut from = log.statistics().first_index.unwrap_or(0);
    loop {
        let chunk = log.read(from, u64::MAX, CHUNK_BYTES)?;
        let Some(last) = chunk.last() else { return Ok(()) };
        from = last.position.index.saturating_add(1);
        take(chunk)?;
    }
}

/// Reads both logs and compares them.
fn compare(one: &dyn AppendOnlyLogStorage, other: &dyn AppendOnlyLogStorage) -> Result<()> {
    let differs = |what: String| Error::Engine(format!("the migrated log differs from the original: {what}"));
    if one.groups() != other.groups() {
        return Err(differs("list of groups".to_owned()));
    }
    for group in one.groups() {
        let logs: [Arc<dyn RaftLogStorage>; 2] = [one.group(group)?, other.group(group)?];
        let [old, new] = &logs;
        let same =
            old.state() == new.state() && old.vote() == new.vote() && old.committed() == new.committed();
        if !same || old.statistics().first_index != new.statistics().first_index {
            return Err(differs(format!("vote or positions of group {}", group.0)));
        }
        each_chunk(&**old, |chunk| {
            let (Some(first), Some(last)) = (chunk.first(), chunk.last()) else { return Ok(()) };
            let (from, to) = (first.position.index, last.position.index + 1);
            let same = new.read(from, to, u64::MAX)? == chunk;
            if same { Ok(()) } else { Err(differs(format!("entries {from} to {to} of group {}", group.0))) }
        })?;
    }
    Ok(())
}
