//! Paces the commands that add data while their majority needs a follower with less disk space than the leader.
//! Reads no clock.
//!
//! Such a follower cannot refuse a value, because deletes would wait behind it, and the report of its shortage takes up
//! to a second. The values that it gets meanwhile must not use up its reserve.

use std::collections::BTreeMap;
use std::time::Duration;

use odgm_shard_protocol::object::NodeId;

const MIB: u64 = 1 << 20;
/// The least time in which values may fill a follower. Each is written more than once.
const FILL_SECONDS: u64 = 5;
/// Bytes per second. The reserve absorbs this rate until the shortage is reported.
const MIN_RATE: u64 = 4 * MIB;
/// A follower is paced if it has this much less than the leader, whose own disk limits the values otherwise.
const TOLERATED_BYTES: u64 = 8 * MIB;
/// No burst fills more than this before it is reported.
const AMPLE_BYTES: u64 = 8 << 30;
/// How much unused time a burst can make up for.
const BURST: Duration = Duration::from_millis(250);
/// The longest pause after one command. A new report arrives meanwhile.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The pace of all shards of a node.
#[derive(Debug, Default)]
pub struct FollowerPace {
    /// The spare bytes of the connected nodes and this one, or `u64::MAX` if they need no pacing. Empty if none does.
    spare: BTreeMap<NodeId, u64>,
    /// The uptime at which the next command may start.
    next: Duration,
}

impl FollowerPace {
    /// Sets the spare bytes of this node, and of the connected nodes that report them.
    pub fn set_spare(&mut self, node: NodeId, own: u64, peers: impl Iterator<Item = (NodeId, Option<u64>)>) {
        let is_short = |spare: &u64| *spare < own.saturating_sub(TOLERATED_BYTES).min(AMPLE_BYTES);
        let peers = peers.map(|(peer, spare)| (peer, spare.filter(is_short).unwrap_or(u64::MAX)));
        self.spare = peers.chain([(node, u64::MAX)]).collect();
        if self.spare.values().all(|spare| *spare == u64::MAX) {
            self.spare.clear();
        }
    }

    pub(super) fn has_short_peers(&self) -> bool {
        !self.spare.is_empty()
    }

    /// Schedules a command of `bytes`, and returns how long it must wait. `None` if these voters need no pacing.
    pub(super) fn schedule(&mut self, bytes: u64, voters: &[NodeId], uptime: Duration) -> Option<Duration> {
        let mut spare: Vec<u64> = voters.iter().filter_map(|node| self.spare.get(node).copied()).collect();
        spare.sort_unstable();
        let of_majority = spare.into_iter().rev().nth(voters.len() / 2).filter(|spare| *spare < u64::MAX)?;
        let rate = (of_majority / FILL_SECONDS).max(MIN_RATE);
        let start = self.next.max(uptime.saturating_sub(BURST));
        self.next = start + Duration::from_secs_f64(bytes as f64 / rate as f64).min(MAX_PAUSE);
        Some(start.saturating_sub(uptime))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters() -> [NodeId; 3] {
        [1, 2, 3].map(NodeId)
    }

    /// Sets the spare MiB of the first voter and of the connected others.
    fn report(pace: &mut FollowerPace, own: u64, peers: &[Option<u64>]) {
        let [node, others @ ..] = voters();
        pace.set_spare(node, own * MIB, others.into_iter().zip(peers.iter().map(|it| it.map(|it| it * MIB))));
    }

    #[test]
    fn only_a_needed_follower_with_less_space_than_the_leader_is_paced() {
        let is_paced = |own, peers: &[Option<u64>]| {
            let mut pace = FollowerPace::default();
            report(&mut pace, own, peers);
            pace.schedule(MIB, &voters(), Duration::ZERO).is_some()
        };
        assert!(is_paced(1000, &[Some(50)]) && is_paced(1000, &[Some(50), Some(500)]));
        assert!(!is_paced(1000, &[Some(50), None]) && !is_paced(1000, &[Some(50), Some(1000)]));
        assert!(!is_paced(50, &[Some(45), Some(45)]) && !is_paced(1 << 20, &[Some(10_000)]));
        assert!(!is_paced(1000, &[]));
    }

    #[test]
    fn an_unlimited_writer_leaves_most_of_the_reserve_of_a_follower_whose_reports_are_late() {
        const REPORT_DELAY: Duration = Duration::from_millis(750);
        for initial in [1, 20, 100, 1000, 5000] {
            let (mut pace, mut now) = (FollowerPace::default(), Duration::from_secs(100));
            let mut written: Vec<Duration> = Vec::new();
            // A value of 1 MiB occupies two.
            let spare_at = |written: &[Duration], time: Duration| {
                initial - 2 * written.partition_point(|at| *at < time) as i64
            };
            while let Ok(reported @ 1..) = u64::try_from(spare_at(&written, now - REPORT_DELAY)) {
                report(&mut pace, 1 << 20, &[Some(reported)]);
                now += pace.schedule(MIB, &voters(), now).unwrap() + Duration::from_micros(100);
                written.push(now);
            }
            let left = spare_at(&written, Duration::MAX);
            assert!(left >= -12, "{left} MiB of {initial}");
            assert!(now < Duration::from_secs(115), "{initial} MiB took until {now:?}");
        }
    }
}
