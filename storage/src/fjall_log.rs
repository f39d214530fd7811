//! The log of a node in a Fjall database of its own: one row for each entry, one for each group.
//!
//! A single committer writes everything queued as one batch, with one fsync of Fjall's journal, and invokes
//! the callbacks in order. Design rules:
//! - Fjall silently truncates its journal at damage. Every batch is therefore numbered, and a marker outside
//!   the database records the last durable batch. A database that is behind its marker is rejected (see
//!   `mark`).
//! - Each group's row records which indexes exist. If any of them is missing at open, the group is damaged.
//! - Only the committer rotates memtables, because Fjall's own rotation can fill the queue that its workers
//!   drain. There are always two workers.
//! - A read starts at the first existing index, never in the purged range.
//!
//! This log is slower than [`crate::log::AppendLog`] and writes more (docs/internals/formats/log.md). It has no reserve, so
//! a full disk poisons it.

mod database;
mod group;
mod handle;
mod load;
mod mark;
mod queue;
mod rows;
mod shared;
mod writer;

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

pub(crate) use self::mark::spoiled_marks;

use self::database::Database;
use self::group::{Damage, Group, GroupState};
use self::handle::GroupLog;
use self::load::Recovered;
use self::mark::Mark;
use self::queue::{Change, Queued};
use self::shared::FjallLogShared;
use self::writer::Writer;
use crate::data::fjall::workarounds::{journal, version_files};
use crate::disk::{Disk, write_again};
use crate::log::options::FjallLogOptions;
use crate::log::{AppendOnlyLogStorage, Durable, GroupId, LogSpace, RaftLogStorage, wait_durable};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

/// The database directory inside the log directory.
pub(crate) const DATABASE: &str = "db";
/// The files that this log creates in its directory.
pub(crate) const FILES: [&str; 2] = [DATABASE, mark::NAME];

/// The log of a node in a Fjall database.
///
/// ```
/// use std::sync::Arc;
/// use odgm_storage::disk::RealDisk;
/// use odgm_storage::log::{AppendOnlyLogStorage, FjallLog, FjallLogOptions, GroupId, wait_durable};
///
/// let dir = tempfile::tempdir().unwrap();
/// let log = FjallLog::open(Arc::new(RealDisk), dir.path(), FjallLogOptions::default()).unwrap();
/// let group = log.group(GroupId(7)).unwrap();
/// wait_durable(|durable| group.save_vote(b"term 1".as_slice().into(), durable)).unwrap();
/// log.close().unwrap();
/// ```
#[derive(Debug)]
pub struct FjallLog {
    shared: Arc<FjallLogShared>,
    thread: Mutex<Option<JoinHandle<()>>>,
    closed_before: Option<bool>,
}

impl FjallLog {
    /// Opens the log in a real directory, creating the directory if needed, and starts its thread. `disk` is
    /// used for the durability marker; Fjall accesses its own files directly.
    ///
    /// # Errors
    /// [`Error::Locked`] if another process has the log open; [`Error::Corrupt`] if acknowledged batches are
    /// missing or Fjall detects damage at open. Damage to individual groups is reported by
    /// [`AppendOnlyLogStorage::damaged`].
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, options: FjallLogOptions) -> Result<Arc<Self>> {
        options.validate()?;
        disk.create_dir_all(dir)?;
        if let Some(above) = dir.parent().filter(|above| !above.as_os_str().is_empty()) {
            disk.sync_dir(above)?;
        }
        let path = dir.join(DATABASE);
        let fresh = !path.exists();
        // Create the marker before the database, so that a database without a marker must have lost it.
        let found = Mark::open(&*disk, dir, fresh)?;
        let behind = |batch: u64| {
            let durable = found.batch;
            let what = format!("fjall database: batches {} to {durable} are missing, groups: all", batch + 1);
            Err(Error::Corrupt { path: path.clone(), offset: 0, what })
        };
        if fresh && found.batch > 0 {
            return behind(0);
        }
        version_files::repair_pointers(&path)?;
        let database = Database::open(&path)?;
        let batch = database.batch()?;
        if batch < found.batch {
            return behind(batch);
        }
        let closed_before = (batch > 0).then_some(found.closed && found.batch == batch);
        let Recovered { groups, damaged, rows } = load::recover(&database)?;
        // Make everything that will be served durable, regardless of what was synced before.
        if closed_before != Some(true) {
            journal::write_again(&path)?;
            write_again(&*disk, &dir.join(mark::NAME), 0..u64::MAX)?;
        }
        database.sync()?;
        let shared = Arc::new(FjallLogShared::new(options, database, groups, damaged));
        let committer = Arc::clone(&shared);
        let writer = Writer::new(found, batch, rows);
        let thread = std::thread::Builder::new()
            .name("log-committer".to_owned())
            .spawn(move || writer.run(&committer))
            .map_err(|e| Error::io("start thread for", dir, e))?;
        Ok(Arc::new(FjallLog { shared, thread: Mutex::new(Some(thread)), closed_before }))
    }

    fn join(&self) {
        let thread = self.thread.lock().unpoisoned().take();
        if let Some(thread) = thread {
            // The last owner may be a callback, which runs on the committer.
            if thread.thread().id() != std::thread::current().id() && thread.join().is_err() {
                tracing::error!("log thread panicked");
            }
        }
    }
}

fn new(id: GroupId) -> Arc<Group> {
    Arc::new(Group::new(id, GroupState::default()))
}

impl AppendOnlyLogStorage for FjallLog {
    fn group(&self, id: GroupId) -> Result<Arc<dyn RaftLogStorage>> {
        if let Some(error) = self.shared.damaged().get(&id) {
            return Err(error.clone());
        }
        drop(self.shared.queue.intake()?);
        let group = Arc::clone(self.shared.groups().entry(id).or_insert_with(|| new(id)));
        Ok(Arc::new(GroupLog::new(Arc::clone(&self.shared), group)))
    }

    fn groups(&self) -> Vec<GroupId> {
        let holding: Vec<GroupId> = {
            let groups = self.shared.groups();
            groups.values().filter(|group| group.lock().holds_a_record()).map(|group| group.id).collect()
        };
        let damaged = self.shared.damaged();
        let all: std::collections::BTreeSet<GroupId> =
            holding.into_iter().chain(damaged.keys().copied()).collect();
        all.into_iter().collect()
    }

    fn remove_group(&self, id: GroupId, durable: Durable) {
        let mut groups = self.shared.groups();
        let damaged = self.shared.damaged().contains_key(&id);
        let group = match groups.remove(&id) {
            None if damaged => {
                let own = Damage { found: true };
                Arc::new(Group::new(id, GroupState { own, ..GroupState::default() }))
            }
            known => known.unwrap_or_else(|| new(id)),
        };
        let queued = self.shared.remove(&group, durable);
        match queued {
            Ok(()) => {
                self.shared.damaged().remove(&id);
            }
            Err((error, durable)) => {
                groups.insert(id, group);
                drop(groups);
                durable(Err(error));
            }
        }
    }

    fn damaged(&self) -> Vec<(GroupId, Error)> {
        self.shared.damaged().iter().map(|(id, error)| (*id, error.clone())).collect()
    }

    fn poisoned(&self) -> Option<Error> {
        self.shared.queue.first_failure()
    }

    /// Always ample: a full disk poisons this log.
    fn space(&self) -> LogSpace {
        LogSpace::Ample
    }

    fn was_closed_cleanly(&self) -> Option<bool> {
        self.closed_before
    }

    fn disk_bytes(&self) -> u64 {
        self.shared.database.disk_bytes()
    }

    fn close(&self) -> Result<()> {
        let closed = wait_durable(|durable| {
            self.shared.enqueue_global(Queued { group: None, change: Change::Close, durable: Some(durable) })
        });
        self.join();
        closed
    }
}

impl Drop for FjallLog {
    fn drop(&mut self) {
        self.shared.queue.abandon();
        self.join();
    }
}
