//! The table of reports from the nodes: the shards that each serves, its readiness, and its disk space.
//!
//! A node reports on every change and every two seconds. Reports of shards and disks expire, so that a node
//! that is gone does not block the others. The serving node is only a hint. All times are this node's uptime.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use odgm_shard_protocol::object::{GroupId, NodeId};
use odgm_shard_server::replication::DiskReport;

use crate::peers::messages::Behind;

/// Interval at which an unchanged report is repeated.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// Validity period of a report.
const REPORT_VALID: Duration = Duration::from_secs(7);

/// The last reports of all nodes.
#[derive(Debug, Clone, Default)]
pub(crate) struct PeerReports {
    nodes: BTreeMap<NodeId, NodeReport>,
    /// The serving node of each group, with its term. Includes the groups that this node serves.
    servers: BTreeMap<GroupId, Received<(NodeId, u64)>>,
}

#[derive(Debug, Clone, Default)]
struct NodeReport {
    /// `None` until the node is a member and has reported. Does not expire.
    ready: Option<bool>,
    /// Whether the disk is nearly full, and the replicas that lag for lack of space.
    disk: Option<Received<(bool, Option<Behind>)>>,
}

#[derive(Debug, Clone, Copy)]
struct Received<T> {
    report: T,
    at: Duration,
}

impl<T> Received<T> {
    fn valid(&self, now: Duration) -> Option<&T> {
        (now.saturating_sub(self.at) <= REPORT_VALID).then_some(&self.report)
    }
}

impl PeerReports {
    /// Records all groups that a node serves. A report with an older term than the known one is stale.
    pub(crate) fn record_serving(&mut self, node: NodeId, groups: &[(GroupId, u64)], now: Duration) {
        let served: BTreeSet<GroupId> = groups.iter().map(|(group, _)| *group).collect();
        self.servers.retain(|group, known| known.report.0 != node || served.contains(group));
        for (group, term) in groups {
            let fresh = Received { report: (node, *term), at: now };
            let known = self.servers.entry(*group).or_insert(fresh);
            if known.valid(now).is_none_or(|(_, known_term)| known_term <= term) {
                *known = fresh;
            }
        }
    }

    /// Records whether a member is ready.
    pub(crate) fn record_ready(&mut self, node: NodeId, ready: bool) {
        self.nodes.entry(node).or_default().ready = Some(ready);
    }

    /// Records the state of a node's disk.
    pub(crate) fn record_disk(&mut self, node: NodeId, low: bool, behind: Option<Behind>, now: Duration) {
        self.nodes.entry(node).or_default().disk = Some(Received { report: (low, behind), at: now });
    }

    /// Returns the node that serves a group.
    pub(crate) fn server(&self, group: GroupId, now: Duration) -> Option<NodeId> {
        self.servers.get(&group)?.valid(now).map(|(node, _)| *node)
    }

    /// Returns all groups that are being served.
    pub(crate) fn served_groups(&self, now: Duration) -> Vec<GroupId> {
        self.servers.iter().filter(|(_, known)| known.valid(now).is_some()).map(|(group, _)| *group).collect()
    }

    /// Returns whether a member is ready, or `None` if it has not reported.
    pub(crate) fn ready(&self, node: NodeId) -> Option<bool> {
        self.nodes.get(&node)?.ready
    }

    /// Returns the state of a node's disk, or the default if there is no valid report.
    pub(crate) fn disk(&self, node: NodeId, now: Duration) -> DiskReport {
        let valid = self.nodes.get(&node).and_then(|known| known.disk.as_ref()?.valid(now));
        valid.map_or_else(DiskReport::default, |(low, behind)| DiskReport {
            is_low: *low,
            is_behind: behind.is_some(),
        })
    }

    /// Returns the nodes with replicas that lag for lack of disk space.
    pub(crate) fn behind(&self, now: Duration) -> Vec<(NodeId, Behind)> {
        let behind = |known: &NodeReport| known.disk.as_ref()?.valid(now)?.1.clone();
        self.nodes.iter().filter_map(|(node, known)| Some((*node, behind(known)?))).collect()
    }
}

/// Decides when this node sends a report.
#[derive(Debug, Default)]
pub(crate) struct ReportSchedule<T> {
    sent: Option<(T, Duration)>,
}

impl<T: PartialEq> ReportSchedule<T> {
    /// Returns `state` if it must be reported now: it has changed, or its last report must be repeated.
    pub(crate) fn due(&mut self, state: T, now: Duration) -> Option<&T> {
        let is_current = |(sent, at): &(T, Duration)| *sent == state && now < *at + REPORT_INTERVAL;
        if self.sent.as_ref().is_some_and(is_current) {
            return None;
        }
        Some(&self.sent.insert((state, now)).0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_term_wins_and_old_reports_expire() {
        let (mut reports, second) = (PeerReports::default(), Duration::from_secs);
        reports.record_serving(NodeId(1), &[(GroupId(5), 3)], second(0));
        reports.record_serving(NodeId(2), &[(GroupId(5), 4)], second(1));
        reports.record_serving(NodeId(1), &[(GroupId(5), 3)], second(2));
        assert_eq!(reports.server(GroupId(5), second(3)), Some(NodeId(2)));
        assert_eq!(reports.server(GroupId(5), second(20)), None);
        reports.record_serving(NodeId(1), &[(GroupId(5), 3)], second(20));
        assert_eq!(reports.server(GroupId(5), second(20)), Some(NodeId(1)));
        reports.record_serving(NodeId(2), &[], second(20));
        assert_eq!(reports.server(GroupId(5), second(20)), Some(NodeId(1)));
        reports.record_serving(NodeId(1), &[], second(20));
        assert_eq!(reports.server(GroupId(5), second(20)), None);
    }

    #[test]
    fn disk_stays_low_until_it_reports_otherwise_or_is_gone() {
        let (mut reports, second) = (PeerReports::default(), Duration::from_secs);
        let are_low =
            |reports: &PeerReports, at| [1, 2].map(|node| reports.disk(NodeId(node), second(at)).is_low);
        reports.record_disk(NodeId(1), true, None, second(0));
        reports.record_disk(NodeId(2), true, None, second(5));
        assert_eq!((are_low(&reports, 5), are_low(&reports, 8)), ([true, true], [false, true]));
        reports.record_disk(NodeId(2), false, None, second(8));
        assert_eq!(are_low(&reports, 8), [false, false]);
    }

    /// A node that is waiting for a cluster reports its disk too.
    #[test]
    fn disk_report_does_not_affect_readiness() {
        let mut reports = PeerReports::default();
        reports.record_disk(NodeId(1), false, None, Duration::ZERO);
        assert_eq!(reports.ready(NodeId(1)), None);
    }

    #[test]
    fn report_is_sent_initially_on_change_and_every_two_seconds() {
        let mut schedule = ReportSchedule::default();
        let states = [(0, 'a'), (1, 'a'), (2, 'a'), (3, 'b'), (4, 'b'), (5, 'b')];
        let sent = states.map(|(second, state)| schedule.due(state, Duration::from_secs(second)).is_some());
        assert_eq!(sent, [true, false, true, true, false, true]);
    }
}
