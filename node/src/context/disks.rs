//! What this node knows of disks: whether its own answers, and on which nodes they are nearly full.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use odgm_shard::object::NodeId;
use odgm_shard::replication::{DiskReport, Reclaim};
use odgm_storage::unpoisoned::Unpoisoned;

use crate::messages::Behind;

/// A disk hangs when a small write with its sync takes longer than this.
pub(crate) const HANG_TIMEOUT: Duration = Duration::from_secs(5);
/// A report is valid for this long. A node that is gone holds nobody back.
const REPORT_VALID: Duration = Duration::from_secs(7);

/// The small write that is under way, to see whether the disk answers.
#[derive(Debug, Default)]
pub(crate) struct DiskProbe {
    since: Mutex<Option<Duration>>,
}

impl DiskProbe {
    pub(crate) fn note(&self, since: Option<Duration>) {
        *self.since.lock().unpoisoned() = since;
    }

    /// For how long the disk has not answered, when that is too long; `now` by the node's clock.
    pub(crate) fn hangs(&self, now: Duration) -> Option<Duration> {
        let since = *self.since.lock().unpoisoned();
        since.map(|since| now.saturating_sub(since)).filter(|waited| *waited >= HANG_TIMEOUT)
    }
}

/// The nodes whose disks are nearly full, or too full for a replica, as they report it.
#[derive(Debug, Default)]
pub(crate) struct LowDisks {
    reports: Mutex<BTreeMap<NodeId, Report>>,
    /// The most that the disk policy has asked for since the last round of reclaiming.
    reclaim: Mutex<Reclaim>,
    /// A replica elsewhere has room for a snapshot only without the history.
    pub(crate) trim_wanted: AtomicBool,
}

#[derive(Debug, Clone)]
struct Report {
    low: bool,
    behind: Option<Behind>,
    heard: Duration,
}

impl Report {
    fn is_valid(&self, now: Duration) -> bool {
        now.saturating_sub(self.heard) <= REPORT_VALID
    }
}

impl LowDisks {
    /// Notes a node's report.
    pub(crate) fn heard(&self, node: NodeId, low: bool, behind: Option<Behind>, now: Duration) {
        self.reports.lock().unpoisoned().insert(node, Report { low, behind, heard: now });
    }

    /// The last report of a node, while it is valid.
    pub(crate) fn report(&self, node: NodeId, now: Duration) -> DiskReport {
        let reports = self.reports.lock().unpoisoned();
        let valid = reports.get(&node).filter(|report| report.is_valid(now));
        valid.map_or_else(DiskReport::default, |report| DiskReport {
            is_low: report.low,
            is_behind: report.behind.is_some(),
        })
    }

    /// Asks for space on this node's disk.
    pub(crate) fn want_reclaim(&self, reclaim: Reclaim) {
        let mut wanted = self.reclaim.lock().unpoisoned();
        *wanted = reclaim.max(*wanted);
    }

    /// What was asked for since the last call.
    pub(crate) fn take_reclaim(&self) -> Reclaim {
        std::mem::take(&mut *self.reclaim.lock().unpoisoned())
    }

    /// The nodes with replicas that are behind for lack of room.
    pub(crate) fn behind(&self, now: Duration) -> Vec<(NodeId, Behind)> {
        let reports = self.reports.lock().unpoisoned();
        let valid = reports.iter().filter(|(_, report)| report.is_valid(now));
        valid.filter_map(|(node, report)| Some((*node, report.behind.clone()?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_hangs_when_one_write_takes_too_long() {
        let watch = DiskProbe::default();
        let second = Duration::from_secs;
        assert_eq!(watch.hangs(second(100)), None);
        watch.note(Some(second(100)));
        assert_eq!(watch.hangs(second(104)), None);
        assert_eq!(watch.hangs(second(107)), Some(second(7)));
        watch.note(None);
        assert_eq!(watch.hangs(second(200)), None);
    }

    #[test]
    fn a_disk_is_low_until_it_says_otherwise_or_is_gone() {
        let (disks, second) = (LowDisks::default(), Duration::from_secs);
        disks.heard(NodeId(1), true, None, second(0));
        disks.heard(NodeId(2), true, None, second(5));
        let are_low = |at| [1, 2].map(|node| disks.report(NodeId(node), second(at)).is_low);
        assert_eq!((are_low(5), are_low(8)), ([true, true], [false, true]));
        disks.heard(NodeId(2), false, None, second(8));
        assert_eq!(are_low(8), [false, false]);
    }
}
