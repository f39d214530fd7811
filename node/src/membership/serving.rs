//! Tracks which node serves each shard. Nodes report this on every change and every two seconds. It is only a
//! hint for `@meta` and for operators.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use odgm_shard::object::{GroupId, NodeId};
use odgm_storage::unpoisoned::Unpoisoned;

/// Interval at which a node reports the shards that it serves.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// Validity period of a report.
const REPORT_VALID: Duration = Duration::from_secs(7);

#[derive(Debug, Clone, Copy)]
struct Report {
    node: NodeId,
    term: u64,
    at: Duration,
}

/// The last report for each shard.
#[derive(Debug, Default)]
pub(crate) struct ServingNodes {
    reports: Mutex<BTreeMap<GroupId, Report>>,
}

impl ServingNodes {
    /// Records all shards that a node serves. A report with an older term than the known one is stale.
    pub(crate) fn heard(&self, node: NodeId, groups: &[(GroupId, u64)], now: Duration) {
        let served: BTreeSet<GroupId> = groups.iter().map(|(group, _)| *group).collect();
        let mut reports = self.reports.lock().unpoisoned();
        reports.retain(|group, known| known.node != node || served.contains(group));
        for (group, term) in groups {
            let fresh = Report { node, term: *term, at: now };
            let known = reports.entry(*group).or_insert(fresh);
            if known.term <= *term || now.saturating_sub(known.at) > REPORT_VALID {
                *known = fresh;
            }
        }
    }

    /// Returns all groups that are being served.
    pub(crate) fn groups(&self, now: Duration) -> Vec<GroupId> {
        let reports = self.reports.lock().unpoisoned();
        let fresh = reports.iter().filter(|(_, known)| now.saturating_sub(known.at) <= REPORT_VALID);
        fresh.map(|(group, _)| *group).collect()
    }

    /// Returns the node that serves a group.
    pub(crate) fn of(&self, group: GroupId, now: Duration) -> Option<NodeId> {
        let reports = self.reports.lock().unpoisoned();
        reports
            .get(&group)
            .filter(|known| now.saturating_sub(known.at) <= REPORT_VALID)
            .map(|known| known.node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_term_wins_and_old_reports_expire() {
        let serving = ServingNodes::default();
        let second = Duration::from_secs;
        serving.heard(NodeId(1), &[(GroupId(5), 3)], second(0));
        serving.heard(NodeId(2), &[(GroupId(5), 4)], second(1));
        serving.heard(NodeId(1), &[(GroupId(5), 3)], second(2));
        assert_eq!(serving.of(GroupId(5), second(3)), Some(NodeId(2)));
        assert_eq!(serving.of(GroupId(5), second(20)), None);
        serving.heard(NodeId(1), &[(GroupId(5), 3)], second(20));
        assert_eq!(serving.of(GroupId(5), second(20)), Some(NodeId(1)));
        serving.heard(NodeId(2), &[], second(20));
        assert_eq!(serving.of(GroupId(5), second(20)), Some(NodeId(1)));
        serving.heard(NodeId(1), &[], second(20));
        assert_eq!(serving.of(GroupId(5), second(20)), None);
    }
}
