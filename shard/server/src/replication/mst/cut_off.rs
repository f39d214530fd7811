//! Decides until when another replica may have accepted writes that this one has not seen. All times are uptimes.

use std::collections::BTreeSet;
use std::time::Duration;

use odgm_shard_protocol::object::NodeId;

/// How long a replica that is reachable again may still be serving, because it has not noticed that yet.
const REJOINING: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct CutOff {
    unreachable: BTreeSet<NodeId>,
    /// When the last of them returned, or was no longer expected.
    ended: Option<Duration>,
    /// Whether all were reachable at some time. Until then, they are usually just starting.
    was_whole: bool,
}

impl CutOff {
    /// Records which nodes of the placement are unreachable. One that has left the placement meanwhile does not know
    /// that, so it counts for as long as it `is_absent`.
    pub(super) fn update(
        &mut self,
        unreachable: impl Iterator<Item = NodeId>,
        is_absent: impl Fn(NodeId) -> bool,
        now: Duration,
    ) {
        let was_cut_off = !self.unreachable.is_empty();
        self.unreachable.retain(|node| is_absent(*node));
        self.unreachable.extend(unreachable);
        if self.unreachable.is_empty() {
            if was_cut_off {
                self.ended = Some(if self.was_whole { now + REJOINING } else { now });
            }
            self.was_whole = true;
        }
    }

    pub(super) fn unreachable(&self) -> &BTreeSet<NodeId> {
        &self.unreachable
    }

    pub(super) fn last(&self, now: Duration) -> Option<Duration> {
        if self.unreachable.is_empty() { self.ended.map(|ended| ended.min(now)) } else { Some(now) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_cut_off_until_the_other_has_noticed_its_return_or_is_no_member() {
        let (mut cut_off, at) = (CutOff::default(), Duration::from_secs);
        assert_eq!(cut_off.last(at(0)), None);
        for (now, is_unreachable, is_absent, expected) in [
            (0, true, true, 9),
            (10, false, false, 10),
            (20, true, true, 29),
            // The node was drained, and then returns or is removed.
            (30, false, true, 39),
            (40, false, false, 43),
            (50, false, true, 43),
        ] {
            cut_off.update(is_unreachable.then_some(NodeId(2)).into_iter(), |_| is_absent, at(now));
            assert_eq!(cut_off.last(at(now + 9)), Some(at(expected)), "{now}");
        }
    }
}
