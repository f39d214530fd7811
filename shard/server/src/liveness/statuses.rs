//! The last status of each node, including this one, and what follows from its age.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use odgm_shard_protocol::object::{GroupId, NodeId};

use super::message::{Message, NodeStatus};

/// Number of rounds without a status after which a connected node counts as stalled.
const OVERDUE_ROUNDS: u64 = 5;
/// Number of rounds for which a status is valid, so that a node that is gone does not block the others.
const VALID_ROUNDS: u64 = 7;
/// Number of rounds after which a node is forgotten.
const FORGET_ROUNDS: u64 = 3_600;
/// The difference between two wall clocks that the rules for TTLs, conflicts and captures tolerate.
const CLOCK_ERROR: Duration = Duration::from_secs(1);
/// Number of replies that must exceed it. The nodes do not notice a step of all clocks at the same moment.
const OTHER_TIMES: u32 = 3;

/// The statuses of all nodes, as known to this one.
#[derive(Debug, Clone, Default)]
pub struct Statuses {
    round: u64,
    nodes: BTreeMap<NodeId, Known>,
    /// The serving node of each group, with its term.
    servers: BTreeMap<GroupId, (NodeId, u64)>,
}

#[derive(Debug, Clone, Default)]
struct Known {
    /// Identifies the process. The next one may be of another version.
    epoch: u64,
    status: NodeStatus,
    sends: Sends,
    /// The round in which the status arrived.
    received: u64,
    /// The round of the last reply, and the time that it took.
    reply: Option<(u64, Duration)>,
    /// The number of consecutive replies whose clocks differed from this node's.
    other_times: u32,
}

/// What a process has sent since it connected, and is therefore expected to send in every round.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Sends {
    #[default]
    Nothing,
    Vitals,
    Status,
}

impl Statuses {
    /// `epoch_of` names the process of each connected node.
    pub(super) fn begin_round(&mut self, epoch_of: impl Fn(NodeId) -> Option<u64>) {
        self.round += 1;
        self.nodes.retain(|node, known| {
            if epoch_of(*node) != Some(known.epoch) {
                known.sends = Sends::Nothing;
            }
            known.sends != Sends::Nothing || self.round - known.received < FORGET_ROUNDS
        });
        let valid: BTreeSet<NodeId> = self.valid().map(|(node, _)| node).collect();
        self.servers.retain(|_, (node, _)| valid.contains(node));
    }

    /// Records the status of a process.
    pub fn record(&mut self, node: NodeId, epoch: u64, status: NodeStatus) {
        self.receive(node, epoch, Message::Status(Box::new(status)));
    }

    pub(super) fn receive(&mut self, node: NodeId, epoch: u64, message: Message) {
        let known = self.nodes.entry(node).or_default();
        if known.epoch != epoch {
            *known = Known { epoch, ..Known::default() };
        }
        let sends = match message {
            Message::Status(_) => Sends::Status,
            Message::Vitals { .. } => Sends::Vitals,
            Message::Room { .. } | Message::Serving { .. } => Sends::Nothing,
        };
        if sends >= known.sends {
            known.sends = sends;
            known.received = self.round;
        }
        known.status.apply(message);
        self.servers.retain(|_, (server, _)| *server != node);
        for &(group, term) in &known.status.serving {
            if self.servers.get(&group).is_none_or(|(_, newest)| *newest <= term) {
                self.servers.insert(group, (node, term));
            }
        }
    }

    pub(super) fn record_reply(&mut self, node: NodeId, round_trip: Duration, clock_error: Option<Duration>) {
        if let Some(known) = self.nodes.get_mut(&node) {
            known.reply = Some((self.round, round_trip));
            known.other_times =
                if clock_error > Some(CLOCK_ERROR) { known.other_times.saturating_add(1) } else { 0 };
        }
    }

    /// Returns whether the wall clock of a node differs from this one's by more than a second.
    pub fn has_other_time(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|known| known.other_times >= OTHER_TIMES)
    }

    /// Returns whether a process may be of a version that understands only the parts of a status.
    pub(super) fn needs_parts(&self, node: NodeId, epoch: Option<u64>) -> bool {
        self.nodes.get(&node).is_none_or(|known| Some(known.epoch) != epoch || known.sends != Sends::Status)
    }

    /// Returns the number of the current round.
    pub fn round(&self) -> u64 {
        self.round
    }

    /// Returns the statuses that have not expired.
    pub fn valid(&self) -> impl Iterator<Item = (NodeId, &NodeStatus)> + Clone {
        let valid = self.nodes.iter().filter(|(_, known)| self.round - known.received <= VALID_ROUNDS);
        valid.map(|(node, known)| (*node, &known.status))
    }

    /// Returns the node that serves a group. This is only a hint.
    pub fn server(&self, group: GroupId) -> Option<NodeId> {
        self.servers.get(&group).map(|(node, _)| *node)
    }

    /// Returns all groups that are being served.
    pub fn served_groups(&self) -> Vec<GroupId> {
        self.servers.keys().copied().collect()
    }

    /// Returns whether a member was last ready, or `None` if it has not reported.
    pub fn ready(&self, node: NodeId) -> Option<bool> {
        self.nodes.get(&node)?.status.ready
    }

    /// Returns whether a replica has started empty and may still lack objects, or `None` if its node has not reported.
    pub fn is_refilling(&self, node: NodeId, group: GroupId) -> Option<bool> {
        Some(self.nodes.get(&node)?.status.refilling.contains(&group))
    }

    /// Returns the id of the objects of a partition that is only in memory. It changes when all replicas have lost them.
    pub fn memory_id(&self, group: GroupId) -> Option<u64> {
        self.valid().filter_map(|(_, status)| *status.memory_ids.get(&group)?).min()
    }

    /// Returns the last round trip to a node, unless it has expired.
    pub fn round_trip(&self, node: NodeId) -> Option<Duration> {
        let (round, round_trip) = self.nodes.get(&node)?.reply?;
        (self.round - round <= VALID_ROUNDS).then_some(round_trip)
    }

    /// Returns the nodes that have replied before, but not in the last round, with their sessions.
    pub fn silent(&self) -> impl Iterator<Item = (NodeId, &str)> {
        let is_silent = |known: &Known| known.reply.is_some_and(|(round, _)| self.round - round > 1);
        let silent = self.nodes.iter().filter(move |(_, known)| is_silent(known));
        silent.filter_map(|(node, known)| Some((*node, known.status.session.as_deref()?)))
    }

    /// Returns the connected nodes whose disks hang, or that have stopped reporting.
    pub(crate) fn stalled(&self) -> BTreeSet<NodeId> {
        let is_stalled = |known: &Known| known.status.stalled || self.round - known.received > OVERDUE_ROUNDS;
        self.expected().filter(|(_, known)| is_stalled(known)).map(|(node, _)| *node).collect()
    }

    /// Returns the replicas that cannot serve. `None` stands for all groups.
    pub(crate) fn withdrawn(&self) -> BTreeSet<(NodeId, Option<GroupId>)> {
        let stopped = self
            .expected()
            .flat_map(|(node, known)| known.status.stopped.iter().map(|group| (*node, Some(*group))));
        self.stalled().into_iter().map(|node| (node, None)).chain(stopped).collect()
    }

    fn expected(&self) -> impl Iterator<Item = (&NodeId, &Known)> {
        self.nodes.iter().filter(|(_, known)| known.sends != Sends::Nothing)
    }
}

/// Returns the least difference of two clocks, if one has read `theirs_ms` while the other passed through `own_ms`.
pub(super) fn clock_error(own_ms: RangeInclusive<u64>, theirs_ms: u64) -> Duration {
    Duration::from_millis(
        own_ms.start().saturating_sub(theirs_ms).max(theirs_ms.saturating_sub(*own_ms.end())),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_differs_only_if_several_replies_lie_outside_their_round_trips() {
        let mut statuses = Statuses::default();
        statuses.record(NodeId(2), 7, NodeStatus::default());
        let differs = [0, 20_000, 0, 3_999, 7_000, 0].map(|theirs_ms| {
            statuses.record_reply(NodeId(2), Duration::ZERO, Some(clock_error(5_000..=7_000, theirs_ms)));
            statuses.has_other_time(NodeId(2))
        });
        assert_eq!(differs, [false, false, true, true, false, false]);
    }

    fn wait(statuses: &mut Statuses, rounds: u64) {
        (0..rounds).for_each(|_| statuses.begin_round(|_| Some(7)));
    }

    #[test]
    fn the_newest_term_wins_and_old_reports_expire() {
        let mut statuses = Statuses::default();
        // The reporting node, its term, the rounds that follow, and the server after them.
        for (node, term, rounds, server) in [
            (1, Some(3), 1, Some(1)),
            (2, Some(4), 1, Some(2)),
            (1, Some(3), 1, Some(2)),
            (1, Some(3), 18, None),
            (1, Some(3), 0, Some(1)),
            (2, None, 0, Some(1)),
            (1, None, 0, None),
        ] {
            let serving = Vec::from_iter(term.map(|term| (GroupId(5), term)));
            statuses.record(NodeId(node), 7, NodeStatus { serving, ..NodeStatus::default() });
            wait(&mut statuses, rounds);
            assert_eq!(statuses.server(GroupId(5)), server.map(NodeId));
        }
    }

    #[test]
    fn a_disk_report_of_an_earlier_version_expires_and_implies_neither_readiness_nor_a_stall() {
        let mut statuses = Statuses::default();
        for (short, rounds, is_low) in [(true, 7, true), (false, 0, false), (true, 8, false)] {
            statuses.receive(NodeId(1), 7, Message::Room { short, behind: None });
            wait(&mut statuses, rounds);
            assert_eq!(statuses.valid().any(|(_, status)| status.low), is_low);
            assert_eq!(statuses.ready(NodeId(1)), None);
            assert!(statuses.stalled().is_empty() && statuses.needs_parts(NodeId(1), Some(7)));
        }
    }

    #[test]
    fn a_process_that_stops_reporting_is_stalled_until_another_replaces_it() {
        let mut statuses = Statuses::default();
        statuses.record(NodeId(2), 7, NodeStatus::default());
        assert_eq!([7, 8].map(|epoch| statuses.needs_parts(NodeId(2), Some(epoch))), [false, true]);
        for _ in 0..=OVERDUE_ROUNDS {
            assert!(statuses.withdrawn().is_empty());
            wait(&mut statuses, 1);
        }
        assert_eq!(statuses.withdrawn(), [(NodeId(2), None)].into());
        statuses.begin_round(|_| Some(8));
        assert!(statuses.withdrawn().is_empty());
    }
}
