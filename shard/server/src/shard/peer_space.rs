//! The disk space of the majority that a Raft leader needs, and the pace of the commands that add data while that is less
//! than the leader's. Reads no clock.
//!
//! A needed follower cannot refuse a value, because deletes would wait behind it, and the report of its shortage takes up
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
/// The longest pause after one command, and the longest wait of one. A new report arrives meanwhile. Commands that
/// waited longer would time out in turn, each after it has used up the time of the next, and deletes wait behind them.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// The state of all shards of a node, because they fill the same disks.
#[derive(Debug, Default)]
pub struct PeerSpace {
    /// The spare bytes of the connected nodes, or `u64::MAX` for this one and for those that report none.
    spare: BTreeMap<NodeId, u64>,
    /// Followers with fewer spare bytes are paced.
    threshold: u64,
    /// The uptime at which the next command may start.
    next: Duration,
}

impl PeerSpace {
    /// Sets the spare bytes of this node, and of the connected nodes that report them.
    pub fn set_spare(&mut self, node: NodeId, own: u64, peers: impl Iterator<Item = (NodeId, Option<u64>)>) {
        self.spare = peers.chain([(node, None)]).map(|(node, it)| (node, it.unwrap_or(u64::MAX))).collect();
        self.threshold = own.saturating_sub(TOLERATED_BYTES).min(AMPLE_BYTES);
    }

    pub(super) fn has_short_peers(&self) -> bool {
        self.spare.values().any(|spare| *spare < self.threshold)
    }

    /// Returns the bytes that fit on the followers of the best majority. Unlimited if no majority is connected.
    pub(super) fn of_majority(&self, voters: &[NodeId]) -> u64 {
        let mut spare: Vec<u64> = voters.iter().filter_map(|node| self.spare.get(node).copied()).collect();
        spare.sort_unstable();
        spare.into_iter().rev().nth(voters.len() / 2).unwrap_or(u64::MAX)
    }

    /// Schedules a command of `bytes`, and returns the uptime at which it may start. `None` if it would wait too long.
    pub(super) fn schedule(&mut self, bytes: u64, voters: &[NodeId], uptime: Duration) -> Option<Duration> {
        let spare = self.of_majority(voters);
        if spare >= self.threshold {
            return Some(uptime);
        }
        let start = self.next.max(uptime.saturating_sub(BURST));
        if start > uptime + MAX_WAIT {
            return None;
        }
        let rate = (spare / FILL_SECONDS).max(MIN_RATE);
        self.next = start + Duration::from_secs_f64(bytes as f64 / rate as f64).min(MAX_WAIT);
        Some(start.max(uptime))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters() -> [NodeId; 3] {
        [1, 2, 3].map(NodeId)
    }

    /// Sets the spare MiB of the first voter and of the connected others.
    fn report(space: &mut PeerSpace, own: u64, peers: &[Option<u64>]) {
        let [node, others @ ..] = voters();
        space.set_spare(
            node,
            own * MIB,
            others.into_iter().zip(peers.iter().map(|it| it.map(|it| it * MIB))),
        );
    }

    #[test]
    fn only_a_needed_follower_with_less_space_than_the_leader_is_paced() {
        let is_paced = |own, peers: &[Option<u64>]| {
            let mut space = PeerSpace::default();
            report(&mut space, own, peers);
            [MIB; 2].map(|bytes| space.schedule(bytes, &voters(), Duration::ZERO))[1] > Some(Duration::ZERO)
        };
        assert!(is_paced(1000, &[Some(50)]) && is_paced(1000, &[Some(50), Some(500)]));
        assert!(!is_paced(1000, &[Some(50), None]) && !is_paced(1000, &[Some(50), Some(1000)]));
        assert!(!is_paced(50, &[Some(45), Some(45)]) && !is_paced(1 << 20, &[Some(10_000)]));
        assert!(!is_paced(1000, &[]));
    }

    #[test]
    fn an_absent_node_adds_no_space_to_the_majority() {
        let spare = [&[Some(10), Some(70)][..], &[Some(10)]].map(|peers| {
            let mut space = PeerSpace::default();
            report(&mut space, 200, peers);
            space.of_majority(&voters()) / MIB
        });
        assert_eq!(spare, [70, 10]);
    }

    #[test]
    fn a_burst_waits_for_a_second_at_most_and_the_rest_delays_nothing() {
        let (mut space, now) = (PeerSpace::default(), Duration::from_secs(100));
        report(&mut space, 1000, &[Some(10)]);
        let starts = Vec::from_iter((0..100).filter_map(|_| space.schedule(MIB, &voters(), now)));
        assert_eq!((starts.len(), starts[5]), (6, now + MAX_WAIT));
        assert_eq!(space.schedule(MIB, &voters(), now + 2 * MAX_WAIT), Some(now + 2 * MAX_WAIT));
    }

    #[test]
    fn an_unlimited_writer_leaves_most_of_the_reserve_of_a_follower_whose_reports_are_late() {
        const REPORT_DELAY: Duration = Duration::from_millis(750);
        for initial in [1, 20, 100, 1000, 5000] {
            let (mut space, mut now) = (PeerSpace::default(), Duration::from_secs(100));
            let mut written: Vec<Duration> = Vec::new();
            // A value of 1 MiB occupies two.
            let spare_at = |written: &[Duration], time: Duration| {
                initial - 2 * written.partition_point(|at| *at < time) as i64
            };
            while let Ok(reported @ 1..) = u64::try_from(spare_at(&written, now - REPORT_DELAY)) {
                report(&mut space, 1 << 20, &[Some(reported)]);
                now = space.schedule(MIB, &voters(), now).unwrap() + Duration::from_micros(100);
                written.push(now);
            }
            let left = spare_at(&written, Duration::MAX);
            assert!(left >= -12, "{left} MiB of {initial}");
            assert!(now < Duration::from_secs(115), "{initial} MiB took until {now:?}");
        }
    }
}
