//! What the mirror has achieved so far. The partitions update it; the report and the stored record show it.

use std::sync::{Mutex, MutexGuard};
use std::time::SystemTime;

use odgm_shard_client::Place;
use odgm_shard_client::copy::Write;
use odgm_shard_protocol::object::Partition;
use odgm_shard_protocol::protocol::fleet::Report;
use odgm_storage::unpoisoned::Unpoisoned;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::problem::{Error, Problem, Retry};

/// Maximum number of messages that wait to be printed. Further ones are dropped.
const MAX_NOTES: usize = 64;
/// The fault of a mirror whose samples are dropped, and how long it lasts after the last one.
const DROPPING: &str = "the target drops samples whose times are too old or ahead of its clock";
const DROPPING_MS: u64 = 60_000;

/// The position in a partition of the source. The target has acknowledged every change before it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    /// The revision of the next change.
    pub(crate) next: u64,
    /// The incarnation that the revision belongs to, which is the replica's own unless the kind is `raft`.
    pub(crate) incarnation: String,
    /// Whether any entry was mirrored since the partition was copied.
    pub(crate) has_entries: bool,
    /// Whether any key with a deadline was, other than a sample.
    pub(crate) has_deadlines: bool,
    /// The commit time of the change before `next`, if it is known. Another history has another time there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) time: Option<u64>,
    /// The exceptions: what the target of a subset has rejected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) unsent: Vec<Unsent>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Unsent {
    pub(crate) key: String,
    pub(crate) extent: Extent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Extent {
    Value,
    Delete,
    /// This sample, and all later ones of its series.
    Samples,
}

impl Position {
    pub(crate) fn place(&self, next: u64) -> Place {
        Place { next, incarnation: Some(self.incarnation.clone()) }
    }
}

/// The progress in one partition of the source.
#[derive(Debug, Clone, Default)]
pub(crate) struct Progress {
    /// `None` until the partition is copied.
    pub(crate) position: Option<Position>,
    /// The target has every change from before this [`steady_ms`].
    pub(crate) synced_ms: Option<u64>,
    /// The number of changes after the position, as last seen.
    pub(crate) behind: u64,
    /// The number of keys that its copy has examined, and is expected to examine.
    pub(crate) copied: u64,
    pub(crate) to_copy: u64,
    pub(crate) problem: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the manual describes these names of the JSON output")]
pub enum State {
    Connecting,
    Copying,
    Following,
    Waiting,
}

impl State {
    /// Returns the name in the JSON output.
    pub fn name(self) -> &'static str {
        match self {
            State::Connecting => "connecting",
            State::Copying => "copying",
            State::Following => "following",
            State::Waiting => "waiting",
        }
    }
}

/// The status of the whole mirror at one moment.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "the manual describes these names of the JSON output")]
pub struct Summary {
    pub state: State,
    /// The target has every change that is older than this. `None` until all partitions are copied.
    pub lag_ms: Option<u64>,
    pub changes_behind: u64,
    pub copied: u64,
    pub to_copy: u64,
    /// The totals of this process: writes to the target, and source keys that copies have examined.
    pub puts: u64,
    pub deletes: u64,
    pub compared: u64,
    /// Only a sync has conflicts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conflicts: Option<u64>,
    pub problem: Option<String>,
}

/// The progress of a mirror or a sync, across its attempts.
#[derive(Debug, Default)]
pub struct Status {
    inner: Mutex<Inner>,
    /// Notified by every write to the target.
    pub(crate) written: Notify,
    /// Asks for a check for missed changes now.
    pub(crate) check_wanted: Notify,
    /// Notified when the local nodes, and when the other cluster, should learn of the status.
    pub(crate) has_advanced: Notify,
    pub(crate) report_due: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    /// Empty until an attempt has started mirroring.
    partitions: Vec<Progress>,
    problem: Option<String>,
    /// Whether that is only an outage of the link, or another process that does the work.
    is_expected: bool,
    puts: u64,
    dropped: u64,
    /// The [`steady_ms`] of the last dropped sample.
    dropped_ms: u64,
    deletes: u64,
    compared: u64,
    conflicts: Option<u64>,
    notes: Vec<String>,
    /// In a mirror: the [`steady_ms`] at which the last successful check of the target's identity began.
    target_checked_ms: Option<u64>,
    /// The fields that only a sync reports.
    report: Report,
}

impl Status {
    /// Records that an attempt starts mirroring from these positions.
    pub(crate) fn start(&self, positions: &[Option<Position>], synced_ms: Option<u64>) {
        let progress = |position: &Option<Position>| Progress {
            position: position.clone(),
            synced_ms,
            ..Progress::default()
        };
        let mut inner = self.lock();
        (inner.partitions, inner.problem) = (positions.iter().map(progress).collect(), None);
    }

    pub(crate) fn has_started(&self) -> bool {
        !self.lock().partitions.is_empty()
    }

    /// Records why nothing is mirrored until the next attempt starts.
    pub fn wait_because(&self, problem: String) {
        let mut inner = self.lock();
        (inner.problem, inner.is_expected) = (Some(problem), false);
    }

    /// Like [`Status::wait_because`], for a problem that may need nobody's attention.
    pub(crate) fn wait_for(&self, problem: &Problem) {
        let mut inner = self.lock();
        inner.problem = Some(problem.error.to_string());
        inner.is_expected =
            matches!(*problem.error, Error::Unreachable(_)) || problem.retry == Retry::AfterLock;
    }

    /// Returns why it is refused, stopped or dropping data. Being offline is no fault.
    pub fn fault(&self) -> Option<String> {
        let inner = self.lock();
        if let Some(problem) = &inner.problem {
            return (!inner.is_expected).then(|| problem.clone());
        }
        let drops = (steady_ms() < inner.dropped_ms + DROPPING_MS).then(|| DROPPING.to_owned());
        inner.partitions.iter().find_map(|progress| progress.problem.clone()).or(drops)
    }

    pub(crate) fn resume(&self) {
        self.lock().problem = None;
    }

    /// Stops reporting the revisions of the site that the robot has, because either side has lost data.
    pub(crate) fn confirm_nothing(&self) {
        self.with_report(|report| (report.history, report.revisions, report.pending) = Default::default());
    }

    pub(crate) fn note_target_check(&self, began_ms: u64) {
        self.inner.lock().unpoisoned().target_checked_ms = Some(began_ms);
        self.has_advanced.notify_one();
    }

    /// Like [`Status::synced_ms`], but no later than the other side was known to be the one that has received the changes.
    pub(crate) fn confirmed_ms(&self) -> Option<u64> {
        let checked_ms = self.inner.lock().unpoisoned().target_checked_ms;
        self.synced_ms().map(|synced_ms| synced_ms.min(checked_ms.unwrap_or(u64::MAX)))
    }

    pub(crate) fn with_report<T>(&self, access: impl FnOnce(&mut Report) -> T) -> T {
        access(&mut self.lock().report)
    }

    /// Returns a time before which all changes are passed on.
    pub(crate) fn synced_ms(&self) -> Option<u64> {
        self.lock().partitions.iter().map(|progress| progress.synced_ms).min().flatten()
    }

    /// Reads or changes the progress in one of the partitions given to [`Status::start`].
    pub(crate) fn with<T>(&self, partition: Partition, access: impl FnOnce(&mut Progress) -> T) -> T {
        access(&mut self.lock().partitions[partition.0 as usize])
    }

    /// Records that the copy of a partition has examined one more key.
    pub(crate) fn count_compared(&self, partition: Partition) {
        let mut inner = self.lock();
        inner.compared += 1;
        inner.partitions[partition.0 as usize].copied += 1;
    }

    pub(crate) fn count_writes(&self, writes: &[Write]) {
        let deletes = writes.iter().filter(|write| write.value.is_none()).count();
        let mut inner = self.lock();
        inner.puts += (writes.len() - deletes) as u64;
        inner.deletes += deletes as u64;
        self.written.notify_one();
    }

    /// Records that the target has rejected writes that were counted.
    pub(crate) fn count_rejected(&self, is_delete: bool) {
        let inner = &mut *self.lock();
        let count = if is_delete { &mut inner.deletes } else { &mut inner.puts };
        *count = count.saturating_sub(1);
    }

    /// Records that the series of the target has dropped samples that were counted as puts.
    pub(crate) fn count_dropped(&self, samples: u64) {
        let mut inner = self.lock();
        inner.puts = inner.puts.saturating_sub(samples);
        let before = inner.dropped;
        inner.dropped += samples;
        if samples > 0 {
            inner.dropped_ms = steady_ms();
        }
        let total = inner.dropped;
        drop(inner);
        if total.checked_ilog10() > before.checked_ilog10() {
            self.note(format!("{DROPPING} ({total} so far)"));
        }
    }

    pub(crate) fn count_conflicts(&self, count: u64) {
        *self.lock().conflicts.get_or_insert(0) += count;
    }

    /// Records that a partition is copied. The progress of the copies is cleared with the last of them.
    pub(crate) fn finish_copy(&self, partition: Partition, position: Position) {
        let partitions = &mut self.lock().partitions;
        partitions[partition.0 as usize].position = Some(position);
        if partitions.iter().all(|progress| progress.position.is_some()) {
            partitions.iter_mut().for_each(|progress| (progress.copied, progress.to_copy) = (0, 0));
        }
    }

    /// Queues a message for the user.
    pub(crate) fn note(&self, message: String) {
        let notes = &mut self.lock().notes;
        notes.extend((notes.len() < MAX_NOTES).then_some(message));
    }

    /// Removes and returns the messages for the user.
    pub fn take_notes(&self) -> Vec<String> {
        std::mem::take(&mut self.lock().notes)
    }

    pub(crate) fn positions(&self) -> Vec<Option<Position>> {
        self.lock().partitions.iter().map(|progress| progress.position.clone()).collect()
    }

    /// Returns the current status.
    pub fn summary(&self) -> Summary {
        let synced = self.synced_ms();
        let inner = self.lock();
        let partitions = || inner.partitions.iter();
        let problem = inner.problem.iter().chain(partitions().flat_map(|progress| &progress.problem)).next();
        let state = match problem {
            Some(_) => State::Waiting,
            None if inner.partitions.is_empty() => State::Connecting,
            None if partitions().any(|progress| progress.position.is_none()) => State::Copying,
            None => State::Following,
        };
        Summary {
            state,
            lag_ms: synced.map(|synced| steady_ms().saturating_sub(synced)),
            changes_behind: partitions().map(|progress| progress.behind).sum(),
            copied: partitions().map(|progress| progress.copied).sum(),
            to_copy: partitions().map(|progress| progress.to_copy.max(progress.copied)).sum(),
            puts: inner.puts,
            deletes: inner.deletes,
            compared: inner.compared,
            conflicts: inner.conflicts,
            problem: problem.cloned(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unpoisoned()
    }
}

pub(crate) fn now_unix_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64)
}

/// Reads a clock that cannot be set. Its origin is so early that any age can be subtracted.
pub(crate) fn steady_ms() -> u64 {
    (1 << 50) + odgm_transport::uptime::now().as_millis() as u64
}

/// Converts a time to [`steady_ms`]. One in the future shows that the clocks disagree, and says nothing about the lag.
pub(crate) fn steady_ms_at(unix_ms: u64) -> Option<u64> {
    steady_ms().checked_sub(now_unix_ms().checked_sub(unix_ms)?)
}
