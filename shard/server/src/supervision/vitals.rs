//! Decides which disks are stalled, and which replicas cannot serve.
//!
//! A write to a hung disk returns after minutes or never, without an error. So each node probes its disk in
//! every round, and reports to the others. A node that stops reporting counts as stalled too. Rounds are counted
//! instead of time, so that a pause of this process is not mistaken for a stall.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use odgm_shard_protocol::object::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

/// The length of a round.
pub(super) const ROUND: Duration = Duration::from_secs(1);
/// Number of rounds after which a write or a report is overdue.
const OVERDUE_ROUNDS: u32 = 5;

/// What a node reports in each round.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Report {
    pub(super) stalled: bool,
    /// The `mst` and `eventual` replicas that wait for a repair.
    pub(super) stopped: Vec<GroupId>,
}

/// The disks of all nodes, as known to this one.
#[derive(Debug, Default)]
pub(super) struct Vitals {
    /// The number of rounds for which the local write has been in flight.
    writing: Option<u32>,
    /// The last report of each node, with the epoch of its process and its age in rounds.
    reports: BTreeMap<NodeId, (Report, u64, u32)>,
}

impl Vitals {
    /// Begins a round, and returns whether a write is due. `epoch_of` names the process of each connected node:
    /// the next one may be of a version that does not report.
    pub(super) fn begin_round(&mut self, epoch_of: impl Fn(NodeId) -> Option<u64>) -> bool {
        self.reports.retain(|node, (_, epoch, age)| {
            *age = age.saturating_add(1);
            epoch_of(*node) == Some(*epoch)
        });
        self.writing = Some(self.writing.map_or(0, |rounds| rounds.saturating_add(1)));
        self.writing == Some(0)
    }

    pub(super) fn end_write(&mut self) {
        self.writing = None;
    }

    pub(super) fn record(&mut self, node: NodeId, epoch: u64, report: Report) {
        self.reports.insert(node, (report, epoch, 0));
    }

    /// Returns how long the local write has been in flight, if it is overdue.
    pub(super) fn hangs(&self) -> Option<Duration> {
        self.writing.filter(|rounds| *rounds >= OVERDUE_ROUNDS).map(|rounds| ROUND * rounds)
    }

    pub(super) fn stalled(&self) -> BTreeSet<NodeId> {
        let stalled =
            self.reports.iter().filter(|(_, (report, _, age))| report.stalled || *age > OVERDUE_ROUNDS);
        stalled.map(|(node, _)| *node).collect()
    }

    /// Returns the replicas that cannot serve. `None` stands for all groups.
    pub(super) fn withdrawn(&self) -> BTreeSet<(NodeId, Option<GroupId>)> {
        let stopped = self
            .reports
            .iter()
            .flat_map(|(node, (report, ..))| report.stopped.iter().map(|group| (*node, Some(*group))));
        self.stalled().into_iter().map(|node| (node, None)).chain(stopped).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_hangs_when_one_write_takes_too_long() {
        let mut vitals = Vitals::default();
        assert!(vitals.begin_round(|_| None));
        for _ in 0..OVERDUE_ROUNDS {
            assert_eq!((vitals.hangs(), vitals.begin_round(|_| None)), (None, false));
        }
        assert_eq!(vitals.hangs(), Some(Duration::from_secs(5)));
        vitals.end_write();
        assert_eq!((vitals.hangs(), vitals.begin_round(|_| None)), (None, true));
    }

    #[test]
    fn a_process_that_stops_reporting_is_stalled_until_another_replaces_it() {
        let mut vitals = Vitals::default();
        vitals.record(NodeId(2), 7, Report::default());
        for _ in 0..=OVERDUE_ROUNDS {
            assert!(vitals.withdrawn().is_empty());
            vitals.begin_round(|_| Some(7));
        }
        assert_eq!(vitals.withdrawn(), [(NodeId(2), None)].into());
        vitals.begin_round(|_| Some(8));
        assert!(vitals.withdrawn().is_empty());
    }
}
