//! The log of a node in segment files: one stream for all groups, one committer.
//!
//! The committer builds a frame from everything queued, writes it, syncs once and invokes the callbacks in
//! order; the next frame accumulates during the sync. See docs/internals/formats/log.md for the byte layout. After a
//! failed write or sync, no further writes are acknowledged: [`AppendOnlyLogStorage::poisoned`] reports the
//! failure and the process exits.

mod committer;
mod encoder;
mod examine;
mod frame;
mod group;
mod handle;
mod janitor;
mod queue;
mod read_only;
mod reader;
mod record;
mod replay;
mod salvage;
mod segments;
mod shared;
mod writer;
mod zeroes;

use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

pub(crate) use self::examine::{Examined, examine, files};
pub(crate) use self::read_only::ReadOnlyLog;
pub(crate) use self::salvage::SalvagedLog;

use self::committer::Committer;
use self::frame::LogOffset;
use self::group::{Group, GroupState};
use self::handle::GroupLog;
use self::queue::{Change, Queued};
use self::replay::Recovered;
use self::segments::Segments;
use self::shared::LogShared;
use self::writer::Writer;
use super::options::AppendLogOptions;
use super::{AppendOnlyLogStorage, Durable, GroupId, LogSpace, RaftLogStorage, wait_durable};
use crate::disk::{Disk, DiskLock};
use crate::unpoisoned::Unpoisoned;
use crate::{Error, Result};

const LOCK: &str = "lock";

/// The log of a node in segment files.
///
/// ```
/// use std::sync::Arc;
/// use odgm_storage::disk::RealDisk;
/// use odgm_storage::log::{AppendLog, AppendOnlyLogStorage, GroupId, AppendLogOptions, wait_durable};
///
/// let dir = tempfile::tempdir().unwrap();
/// let options = AppendLogOptions { segment_bytes: 64 << 10, ..AppendLogOptions::default() };
/// let log = AppendLog::open(Arc::new(RealDisk), dir.path(), options).unwrap();
/// let group = log.group(GroupId(7)).unwrap();
/// wait_durable(|durable| group.save_vote(b"term 1".as_slice().into(), durable)).unwrap();
/// log.close().unwrap();
/// ```
#[derive(Debug)]
pub struct AppendLog {
    shared: Arc<LogShared>,
    committer: Arc<Committer>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    lock: Mutex<Option<Box<dyn DiskLock>>>,
    stepped: bool,
    closed_before: Option<bool>,
    blemishes: Vec<Error>,
}

impl AppendLog {
    /// Opens the log in a directory, creating the directory if needed, and starts its two threads.
    ///
    /// # Errors
    /// [`Error::Locked`] if another process has the log open; [`Error::Corrupt`] if acknowledged bytes are
    /// damaged and their group cannot be determined.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, options: AppendLogOptions) -> Result<Arc<Self>> {
        let log = Self::recover(disk, dir, options, false)?;
        let committer = Arc::clone(&log.committer);
        let shared = Arc::clone(&log.shared);
        let spawn = |name: &str, run: Box<dyn FnOnce() + Send>| {
            let thread = std::thread::Builder::new().name(name.to_owned()).spawn(run);
            thread.map_err(|e| Error::io("start thread for", dir, e))
        };
        let mut threads = log.threads.lock().unpoisoned();
        threads.push(spawn("log-committer", Box::new(move || committer.run()))?);
        threads.push(spawn("log-janitor", Box::new(move || janitor::run(&shared)))?);
        drop(threads);
        Ok(Arc::new(log))
    }

    /// Opens the log without threads; only [`AppendLog::step`] writes to it.
    ///
    /// # Errors
    /// Same as [`AppendLog::open`].
    pub fn open_stepped(disk: Arc<dyn Disk>, dir: &Path, options: AppendLogOptions) -> Result<Arc<Self>> {
        Ok(Arc::new(Self::recover(disk, dir, options, true)?))
    }

    /// Writes one frame of queued changes and invokes their callbacks, or writes a durability marker if the
    /// queue is empty; then runs one housekeeping step. Returns whether any work was done.
    pub fn step(&self) -> bool {
        let mut outcome = self.committer.step(false);
        if !outcome.wrote && !outcome.stalled && !outcome.over {
            outcome = self.committer.step(true);
        }
        if outcome.over {
            return false;
        }
        match janitor::round(&self.shared) {
            Ok(more) => outcome.wrote || more,
            Err(Error::Full { .. }) => outcome.wrote,
            Err(error) => {
                self.shared.queue.fail(error);
                self.committer.step(false);
                false
            }
        }
    }

    /// Returns the number of prepared segments besides the active one. They can still be written on a full
    /// disk.
    pub fn reserve_segments(&self) -> usize {
        self.shared.segments.ready_count()
    }

    /// Returns damage found at open that affects no live data. It indicates that the disk corrupts data.
    pub fn blemishes(&self) -> &[Error] {
        &self.blemishes
    }

    fn recover(disk: Arc<dyn Disk>, dir: &Path, options: AppendLogOptions, stepped: bool) -> Result<Self> {
        options.validate()?;
        disk.create_dir_all(dir)?;
        if let Some(above) = dir.parent().filter(|above| !above.as_os_str().is_empty()) {
            disk.sync_dir(above)?;
        }
        let lock = disk.lock(&dir.join(LOCK))?;
        let found = segments::find(&*disk, dir)?;
        let Recovered {
            groups,
            damaged,
            blemishes,
            used,
            unused,
            end,
            durable,
            previous,
            oldest,
            closed,
            has_torn_frames,
        } = replay::recover(&*disk, &found)?;
        // Everything that was read counts as acknowledged from now on. A failed sync in an earlier process
        // may have left pages in the page cache that are marked clean but never reached the disk, so syncing
        // without rewriting them has no effect.
        for segment in used.values() {
            if segment.spoiled {
                segment.write_header()?;
            }
            segment.write_again(&*disk, durable, end)?;
            segment.file.sync_data()?;
        }
        let mut spares = found.spares;
        for path in unused {
            let spare = segments::spare_path(dir);
            disk.rename(&path, &spare)?;
            spares.push(spare);
        }
        disk.sync_dir(dir)?;
        let new = used.is_empty();
        let last = used.values().next_back().cloned();
        let segments = Segments::new(disk, dir.to_owned(), &options, used, spares)?;
        let (segment, offset) = match last {
            Some(last) if closed || !has_torn_frames => (segments.reactivate(&last)?, end.offset),
            _ => {
                match segments.prepare() {
                    // If the reserve is exhausted, start with a segment that fits the free space.
                    Err(Error::Full { .. }) => segments.prepare_small()?,
                    prepared => drop(prepared?),
                }
                let fresh = segments.take(0).expect("a segment is ready after preparation succeeded");
                (fresh, frame::BLOCK as u64)
            }
        };
        let synced = if new { LogOffset::default() } else { end };
        let mut writer = Writer::new(segment, offset, previous, synced, oldest.max(1));
        if !damaged.is_empty() {
            // The evidence that distinguishes damage from a torn tail may have been past the end, which is
            // not preserved. Write a marker so that the next open finds it here.
            writer.mark()?;
        }
        let groups = groups.into_iter().map(|(id, state)| (id, Arc::new(Group::new(id, state)))).collect();
        let shared = Arc::new(LogShared::new(options, segments, groups, damaged, writer.oldest));
        Ok(AppendLog {
            committer: Arc::new(Committer::new(Arc::clone(&shared), writer)),
            shared,
            threads: Mutex::default(),
            lock: Mutex::new(Some(lock)),
            stepped,
            closed_before: (!new).then_some(closed),
            blemishes,
        })
    }

    fn join(&self) {
        let threads = std::mem::take(&mut *self.threads.lock().unpoisoned());
        for thread in threads {
            // The last owner may be a callback, which runs on the committer.
            if thread.thread().id() != std::thread::current().id() && thread.join().is_err() {
                tracing::error!("log thread panicked");
            }
        }
        *self.lock.lock().unpoisoned() = None;
    }
}

impl AppendOnlyLogStorage for AppendLog {
    fn group(&self, id: GroupId) -> Result<Arc<dyn RaftLogStorage>> {
        if let Some(error) = self.shared.damaged.lock().unpoisoned().get(&id) {
            return Err(error.clone());
        }
        drop(self.shared.queue.intake()?);
        let mut groups = self.shared.groups.write().unpoisoned();
        let group = groups.entry(id).or_insert_with(|| Arc::new(Group::new(id, GroupState::default())));
        Ok(Arc::new(GroupLog::new(Arc::clone(&self.shared), Arc::clone(group))))
    }

    fn groups(&self) -> Vec<GroupId> {
        let groups = self.shared.groups.read().unpoisoned();
        let holding = groups.values().filter(|group| group.lock().holds_a_record()).map(|group| group.id);
        let damaged = self.shared.damaged.lock().unpoisoned();
        let all: std::collections::BTreeSet<GroupId> = holding.chain(damaged.keys().copied()).collect();
        all.into_iter().collect()
    }

    fn remove_group(&self, id: GroupId, durable: Durable) {
        let mut groups = self.shared.groups.write().unpoisoned();
        let group = groups.remove(&id).unwrap_or_else(|| Arc::new(Group::new(id, GroupState::default())));
        match self.shared.remove(&group, durable) {
            Ok(()) => {
                self.shared.damaged.lock().unpoisoned().remove(&id);
                drop(groups);
                self.shared.janitor_wanted();
            }
            Err((error, durable)) => {
                groups.insert(id, group);
                drop(groups);
                durable(Err(error));
            }
        }
    }

    fn damaged(&self) -> Vec<(GroupId, Error)> {
        let damaged = self.shared.damaged.lock().unpoisoned();
        damaged.iter().map(|(id, error)| (*id, error.clone())).collect()
    }

    fn poisoned(&self) -> Option<Error> {
        self.shared.queue.first_failure()
    }

    fn space(&self) -> LogSpace {
        self.shared.space()
    }

    fn keep_free(&self, bytes: u64) {
        if self.shared.segments.keep_free(bytes) {
            self.shared.janitor_wanted();
        }
    }

    fn shrink(&self) {
        let shared = &self.shared;
        let groups: Vec<_> = shared.groups.read().unpoisoned().values().cloned().collect();
        let live: u64 = groups.iter().map(|group| group.lock().live_bytes()).sum();
        let before = shared.segments.size();
        let is_outsized = shared.segments.shrink_to(live.max(shared.recent_bytes.swap(0, Ordering::Relaxed)));
        if shared.segments.size() < before {
            shared.janitor_wanted();
        } else if is_outsized && shared.space() == LogSpace::Ample {
            // The writer changes the segment with its next frame. This fails only if the log has ended.
            let _ = shared.enqueue_global(Queued::new(None, Change::Sync, None));
        }
    }

    fn was_closed_cleanly(&self) -> Option<bool> {
        self.closed_before
    }

    fn disk_bytes(&self) -> u64 {
        self.shared.segments.disk_bytes()
    }

    fn close(&self) -> Result<()> {
        self.shared.summarize();
        let closed = if self.stepped {
            let (tx, rx) = std::sync::mpsc::sync_channel(1);
            let durable: Durable = Box::new(move |outcome| {
                let _ = tx.send(outcome);
            });
            self.shared.enqueue_global(Queued::new(None, Change::Close, Some(durable)))?;
            while self.step() {}
            rx.try_recv().unwrap_or(Err(Error::Closed))
        } else {
            wait_durable(|durable| {
                self.shared.enqueue_global(Queued::new(None, Change::Close, Some(durable)))
            })
        };
        self.shared.dismiss_janitor();
        self.join();
        closed
    }
}

impl Drop for AppendLog {
    fn drop(&mut self) {
        self.shared.abandon();
        if self.stepped {
            self.committer.step(false);
        }
        self.join();
    }
}
