//! Reads the entries of a log that is not open. Opening it would write to it, and would erase the evidence of
//! an unclean shutdown.

use std::path::Path;

use super::reader::read_segments;
use super::replay::{self, Recovered};
use super::segments;
use crate::disk::Disk;
use crate::log::{GroupId, LogEntry, LogPosition, LogState};
use crate::{Error, Result};

/// The entries that opening the log would find.
#[derive(Debug)]
pub(crate) struct ReadOnlyLog(Recovered);

impl ReadOnlyLog {
    /// Reads every frame of the log in a directory.
    pub(crate) fn open(disk: &dyn Disk, dir: &Path) -> Result<Self> {
        replay::recover(disk, &segments::find(disk, dir)?).map(ReadOnlyLog)
    }

    /// Returns the size of the newest segment.
    pub(crate) fn segment_bytes(&self) -> Option<u64> {
        self.0.used.values().next_back().map(|last| last.bytes)
    }

    /// Returns the bounds of a group's log, or its damage.
    pub(crate) fn state(&self, group: GroupId) -> Result<LogState> {
        match self.0.damaged.get(&group) {
            Some(error) => Err(error.clone()),
            None => Ok(self.0.groups.get(&group).map(|state| state.window.bounds()).unwrap_or_default()),
        }
    }

    /// Returns whether a group has a vote, or may have had one before it was damaged.
    pub(crate) fn has_voted(&self, group: GroupId) -> bool {
        self.0.damaged.contains_key(&group)
            || self.0.groups.get(&group).is_some_and(|state| state.vote.is_some())
    }

    /// Returns the consecutive entries that start at `from`, until their payloads reach `max_bytes`.
    pub(crate) fn read(&self, group: GroupId, from: u64, max_bytes: u64) -> Result<Vec<LogEntry>> {
        let Some(state) = self.0.groups.get(&group) else { return Ok(Vec::new()) };
        let (mut wanted, mut bytes) = (Vec::new(), 0);
        for index in from..state.window.next_index() {
            let Some(entry) = state.window.get(index) else { break };
            wanted.push((LogPosition { term: entry.term, index }, *entry));
            bytes += u64::from(entry.payload_bytes);
            if bytes >= max_bytes {
                break;
            }
        }
        read_segments(|sequence| self.0.used.get(&sequence).cloned(), group, &wanted)?
            .ok_or_else(|| Error::NotFound { what: format!("entry {from} of group {}", group.0) })
    }
}
