//! What this node knows of disks: whether its own answers, and on which nodes they are nearly full.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use odgm_shard::object::NodeId;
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
    /// Space is needed here: see whether some can be reclaimed.
    pub(crate) reclaim_wanted: AtomicBool,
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

    pub(crate) fn is_any_low(&self, now: Duration) -> bool {
        self.reports.lock().unpoisoned().values().any(|report| report.low && report.is_valid(now))
    }

    pub(crate) fn is_low(&self, node: NodeId, now: Duration) -> bool {
        self.reports.lock().unpoisoned().get(&node).is_some_and(|report| report.low && report.is_valid(now))
    }

    /// Whether a node may leave out what it is sent.
    pub(crate) fn lacks_room(&self, node: NodeId, now: Duration) -> bool {
        let reports = self.reports.lock().unpoisoned();
        reports
            .get(&node)
            .is_some_and(|report| (report.low || report.behind.is_some()) && report.is_valid(now))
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
        assert!(disks.is_low(NodeId(1), second(5)) && disks.is_low(NodeId(2), second(5)));
        assert!(!disks.is_low(NodeId(1), second(8)) && disks.is_low(NodeId(2), second(8)));
        disks.heard(NodeId(2), false, None, second(8));
        assert!(!disks.is_low(NodeId(2), second(8)));
    }
}
