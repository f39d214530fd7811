//! Logs when the cluster or part of it becomes unavailable from this node's point of view, and when it
//! recovers.

use std::time::Duration;

use odgm_shard_protocol::object::NodeId;

use crate::health::availability::Availability;
use crate::health::snapshot::NodeSnapshot;

/// Interval between availability checks. A check also runs whenever a node connects or disconnects.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Elections, reconnects and the start of a cluster are not logged if they take less than this.
const GRACE_PERIOD: Duration = Duration::from_secs(5);
/// Minimum interval between warnings about different problems.
const CHANGE_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which an unchanged warning is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// What to log after a check.
#[derive(Debug, PartialEq, Eq)]
enum Entry {
    Warning,
    /// The outage is over, and lasted this long.
    Recovery(Duration),
}

/// Decides what to log.
#[derive(Debug, Default)]
pub(crate) struct OutageLog {
    /// The time of the last check, and the nodes that were present.
    checked: Option<(Duration, Vec<NodeId>)>,
    /// When the current outage began.
    since: Option<Duration>,
    /// The time and problems of the last warning about the outage.
    warned: Option<(Duration, Vec<String>)>,
    /// Number of shards without a majority at the last check.
    without_majority: Option<usize>,
}

impl OutageLog {
    /// Checks the availability if a check is due, and logs and returns the result.
    pub(crate) fn update(&mut self, node: &NodeSnapshot) -> Option<Availability> {
        let is_recent = |(at, peers): &(Duration, Vec<NodeId>)| {
            node.now < *at + CHECK_INTERVAL && node.peers.keys().eq(peers)
        };
        if self.checked.as_ref().is_some_and(is_recent) {
            return None;
        }
        self.checked = Some((node.now, node.peers.keys().copied().collect()));
        let view = Availability::of(node);
        match self.note(&view, node.now) {
            Some(Entry::Warning) => {
                tracing::warn!(problems = view.problems.join("; "), "the cluster is degraded")
            }
            Some(Entry::Recovery(lasted)) => {
                tracing::info!(
                    seconds = lasted.as_secs(),
                    "the cluster has recovered: all shards are available"
                );
            }
            None => {}
        }
        Some(view)
    }

    /// A shard that loses its majority is logged immediately, regardless of earlier warnings.
    fn note(&mut self, view: &Availability, now: Duration) -> Option<Entry> {
        let (problems, count) = (view.problems.as_slice(), view.without_majority.len());
        let has_lost_majority = self.without_majority.replace(count).is_some_and(|before| count > before);
        if problems.is_empty() {
            let (since, warned) = (self.since.take(), self.warned.take());
            return warned.and(since).map(|since| Entry::Recovery(now.saturating_sub(since)));
        }
        let since = *self.since.get_or_insert(now);
        let due = match &self.warned {
            _ if has_lost_majority => now,
            None => since + GRACE_PERIOD,
            Some((at, known)) if known == problems => *at + REPEAT_INTERVAL,
            Some((at, _)) => *at + CHANGE_INTERVAL,
        };
        if now < due {
            return None;
        }
        self.warned = Some((now, problems.to_vec()));
        Some(Entry::Warning)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(log: &mut OutageLog, problem: Option<&str>, second: u64) -> Option<Entry> {
        let problems = problem.map(str::to_owned).into_iter().collect();
        log.note(&Availability { problems, ..Availability::default() }, Duration::from_secs(second))
    }

    #[test]
    fn lost_majority_is_logged_immediately_even_after_another_warning() {
        let mut log = OutageLog::default();
        note(&mut log, Some("election"), 0);
        assert_eq!(note(&mut log, Some("election"), 5), Some(Entry::Warning));
        let (problems, without_majority) = (vec!["no majority".to_owned()], vec!["x/0".to_owned()]);
        let view = Availability { problems, without_majority, ..Availability::default() };
        assert_eq!(log.note(&view, Duration::from_secs(6)), Some(Entry::Warning));
        assert_eq!(log.note(&view, Duration::from_secs(7)), None);
    }

    #[test]
    fn a_short_outage_is_not_logged() {
        let mut log = OutageLog::default();
        assert_eq!(note(&mut log, Some("election"), 10), None);
        assert_eq!(note(&mut log, None, 12), None);
        assert_eq!(note(&mut log, Some("election"), 16), None);
    }

    #[test]
    fn a_long_outage_is_logged_when_it_begins_changes_persists_and_ends() {
        let mut log = OutageLog::default();
        let checks = [(0, "a"), (5, "a"), (6, "b"), (10, "b"), (69, "b"), (70, "b")];
        let warned =
            checks.into_iter().filter(|(second, problem)| note(&mut log, Some(problem), *second).is_some());
        assert_eq!(warned.map(|(second, _)| second).collect::<Vec<_>>(), [5, 10, 70]);
        assert_eq!(note(&mut log, None, 80), Some(Entry::Recovery(Duration::from_secs(80))));
        assert_eq!(note(&mut log, None, 81), None);
    }
}
