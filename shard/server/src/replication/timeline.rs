//! When the recent log entries of a replica were appended, synced and applied. It explains slow commands, and
//! decides nothing, so it uses the real clock even in a simulation.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use metrics::{Histogram, histogram};
use odgm_storage::unpoisoned::Unpoisoned;
use odgm_transport::uptime;

/// Time from appending log entries until they are durable on this node.
pub const SYNC_SECONDS: &str = "odgm_log_sync_seconds";

/// Number of appends that are remembered.
const APPENDS: usize = 32;

/// The progress of one append. Times are those of [`uptime::now`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Append {
    last_index: u64,
    pub(crate) appended: Duration,
    pub(crate) synced: Option<Duration>,
    /// When applying began, which is as soon as a majority has the entries.
    pub(crate) committed: Option<Duration>,
}

/// The recent appends of a replica.
#[derive(Debug)]
pub struct Timeline {
    appends: Mutex<VecDeque<Append>>,
    sync_seconds: Histogram,
}

impl Default for Timeline {
    fn default() -> Self {
        Timeline { appends: Mutex::default(), sync_seconds: histogram!(SYNC_SECONDS) }
    }
}

impl Timeline {
    /// Records an append, and returns its time for [`Timeline::synced`].
    pub(crate) fn appended(&self, last_index: u64) -> Duration {
        let (mut appends, appended) = (self.appends.lock().unpoisoned(), uptime::now());
        if appends.len() == APPENDS {
            appends.pop_front();
        }
        appends.push_back(Append { last_index, appended, synced: None, committed: None });
        appended
    }

    pub(crate) fn synced(&self, appended: Duration) {
        let now = uptime::now();
        self.sync_seconds.record(now.saturating_sub(appended));
        let mut appends = self.appends.lock().unpoisoned();
        if let Some(append) = appends.iter_mut().rfind(|append| append.appended == appended) {
            append.synced = Some(now);
        }
    }

    /// Records that the entries up to `index` are about to be applied.
    pub(crate) fn committed(&self, index: u64) {
        let (mut appends, now) = (self.appends.lock().unpoisoned(), uptime::now());
        let open = appends.iter_mut().rev().take_while(|append| append.committed.is_none());
        open.filter(|append| append.last_index <= index).for_each(|append| append.committed = Some(now));
    }

    /// Returns the append of a command that was admitted at `admitted`, and has just completed or timed out. The
    /// proposer takes the commands in order, so this is the first later append of those that were applied last.
    pub(crate) fn of_command(&self, admitted: Duration, is_applied: bool) -> Option<Append> {
        let appends = self.appends.lock().unpoisoned();
        let mut later = appends.iter().filter(|append| append.appended >= admitted);
        let committed =
            if is_applied { Some(later.clone().filter_map(|it| it.committed).max()?) } else { None };
        later.find(|append| append.committed == committed).copied()
    }
}
