//! Disk state known to this node: whether its own disk responds, and which nodes have nearly full disks.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use odgm_shard::object::NodeId;
use odgm_shard::replication::{DiskReport, Reclaim};
use odgm_storage::unpoisoned::Unpoisoned;

use crate::messages::Behind;

/// A disk is considered hung when a small write and its sync take longer than this.
pub(crate) const HANG_TIMEOUT: Duration = Duration::from_secs(5);
/// Validity period of a report, so that a node that is gone does not block the others.
const REPORT_VALID: Duration = Duration::from_secs(7);

/// The in-flight probe write that tests whether the disk responds.
#[derive(Debug, Default)]
pub(crate) struct DiskProbe {
    since: Mutex<Option<Duration>>,
}

impl DiskProbe {
    pub(crate) fn note(&self, since: Option<Duration>) {
        *self.since.lock().unpoisoned() = since;
    }

    /// Returns how long the disk has been unresponsive, if that exceeds the timeout. `now` is the node's
    /// uptime.
    pub(crate) fn hangs(&self, now: Duration) -> Option<Duration> {
        let since = *self.since.lock().unpoisoned();
        since.map(|since| now.saturating_sub(since)).filter(|waited| *waited >= HANG_TIMEOUT)
    }
}

/// The nodes that report a nearly full disk, or a disk too full for a replica.
#[derive(Debug, Default)]
pub(crate) struct LowDisks {
    reports: Mutex<BTreeMap<NodeId, Report>>,
    /// The highest reclaim level requested by the disk policy since the last reclaim round.
    reclaim: Mutex<Reclaim>,
    /// Set when a remote replica has enough space for a snapshot only without the history.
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
    /// Records a node's report.
    pub(crate) fn heard(&self, node: NodeId, low: bool, behind: Option<Behind>, now: Duration) {
        self.reports.lock().unpoisoned().insert(node, Report { low, behind, heard: now });
    }

    /// Returns the last report of a node, if it is still valid.
    pub(crate) fn report(&self, node: NodeId, now: Duration) -> DiskReport {
        let reports = self.reports.lock().unpoisoned();
        let valid = reports.get(&node).filter(|report| report.is_valid(now));
        valid.map_or_else(DiskReport::default, |report| DiskReport {
            is_low: report.low,
            is_behind: report.behind.is_some(),
        })
    }

    /// Requests that space be reclaimed on this node's disk.
    pub(crate) fn want_reclaim(&self, reclaim: Reclaim) {
        let mut wanted = self.reclaim.lock().unpoisoned();
        *wanted = reclaim.max(*wanted);
    }

    /// Returns the reclaim level requested since the last call.
    pub(crate) fn take_reclaim(&self) -> Reclaim {
        std::mem::take(&mut *self.reclaim.lock().unpoisoned())
    }

    /// Returns the nodes with replicas that lag for lack of disk space.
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
