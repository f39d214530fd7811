//! Decides whether a command may have overtaken a sample that waited in a paused node. All times are uptimes.
//!
//! Each node notices its own pauses by the gaps between its ticks, and reports them in its status.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The time between two ticks.
pub(super) const TICK: Duration = Duration::from_millis(100);
/// A shorter gap between ticks is usual on a busy machine.
const SHORTEST_STALL: Duration = Duration::from_millis(250);
/// How long a node may take to forward what has waited in it.
const DRAIN: Duration = Duration::from_secs(5);
/// A command can overtake the backlog of a node for as long as that has stalled, up to this time.
const LONGEST_CATCH_UP: Duration = Duration::from_secs(1);
/// How long the stall of a node is remembered, and so can be asked about.
const REMEMBERED: Duration = Duration::from_secs(30);

/// A pause, as its node reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stall {
    /// The uptime of that node at the end. It only tells one stall from the next.
    ended_ms: u64,
    lasted_ms: u64,
}

impl Stall {
    /// Returns the stall between two ticks, if there was one.
    pub(super) fn between(last: Duration, now: Duration) -> Option<Stall> {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let gap = now.saturating_sub(last);
        (gap >= SHORTEST_STALL).then(|| Stall { ended_ms: millis(now), lasted_ms: millis(gap) })
    }

    /// Returns whether its node still has to report it.
    pub(super) fn is_recent(self, now: Duration) -> bool {
        now < Duration::from_millis(self.ended_ms).saturating_add(DRAIN)
    }
}

/// When each recent stall of any node became known, and how long it had lasted.
#[derive(Debug, Default)]
pub(super) struct Stalls(VecDeque<(Duration, Duration)>);

impl Stalls {
    pub(super) fn add(&mut self, stall: Stall, now: Duration) {
        self.0.retain(|(ended, _)| *ended + REMEMBERED >= now);
        self.0.push_back((now, Duration::from_millis(stall.lasted_ms)));
    }

    /// Returns whether a sample that arrived after a command may have been waiting in a node at that time.
    pub(super) fn may_reorder(&self, command: Duration, sample: Duration) -> bool {
        self.0.iter().any(|&(ended, lasted)| {
            let waiting =
                ended.saturating_sub(lasted.saturating_add(TICK))..=ended + lasted.min(LONGEST_CATCH_UP);
            waiting.contains(&command) && sample <= ended + DRAIN
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn a_stall_concerns_the_commands_of_its_time_and_the_samples_that_follow_it() {
        assert_eq!(Stall::between(ms(0), 2 * TICK), None);
        let (mut stalls, stall) = (Stalls::default(), Stall::between(ms(70_000), ms(70_600)).unwrap());
        assert_eq!([75_000, 76_000].map(|now| stall.is_recent(ms(now))), [true, false]);
        stalls.add(stall, ms(10_000));
        for (command, sample, expected) in [
            (9_000, 10_000, false),
            (9_400, 9_990, true),
            (9_999, 15_000, true),
            (9_999, 15_001, false),
            (10_600, 10_700, true),
            (10_601, 10_700, false),
        ] {
            assert_eq!(stalls.may_reorder(ms(command), ms(sample)), expected, "{command}, {sample}");
        }
        stalls.add(Stall { ended_ms: u64::MAX, lasted_ms: u64::MAX }, ms(50_000));
        assert_eq!((stalls.0.len(), stalls.may_reorder(ms(0), ms(1))), (1, true));
    }
}
