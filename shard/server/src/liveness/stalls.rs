//! Decides whether a command may have overtaken a sample that waited in a paused node, or on a link between nodes. All
//! times are uptimes.
//!
//! Each node notices its own pauses by the gaps between its ticks, and reports them in its status. It notices a slow
//! link by the ticks that arrive late over it.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::clocks::millis;

/// The time between two ticks.
pub(super) const TICK: Duration = Duration::from_millis(100);
/// A shorter gap between ticks, or delay of one, is usual on a busy machine.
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
        let gap = now.saturating_sub(last);
        (gap >= SHORTEST_STALL).then(|| Stall { ended_ms: millis(now), lasted_ms: millis(gap) })
    }

    /// Returns whether its node still has to report it.
    pub(super) fn is_recent(self, now: Duration) -> bool {
        now < Duration::from_millis(self.ended_ms).saturating_add(DRAIN)
    }
}

/// The recent stalls of all nodes, and of their links to this one.
#[derive(Debug, Default)]
pub(super) struct Stalls {
    /// When each pause became known, and how long it had lasted.
    pauses: VecDeque<(Duration, Duration)>,
    /// When each late tick arrived, and its delay. Those of the same [`TICK`] share an entry.
    late_ticks: VecDeque<(Duration, Duration)>,
}

impl Stalls {
    pub(super) fn add(&mut self, stall: Stall, now: Duration) {
        self.pauses.retain(|(ended, _)| *ended + REMEMBERED >= now);
        self.pauses.push_back((now, Duration::from_millis(stall.lasted_ms)));
    }

    /// Records a tick of another node, with the earliest time at which it can have been sent.
    pub(super) fn add_tick(&mut self, sent: Duration, now: Duration) {
        let mut delay = now.saturating_sub(sent);
        if delay < SHORTEST_STALL {
            return;
        }
        let slot = |time: Duration| time.as_millis() / TICK.as_millis();
        if let Some((arrived, other)) =
            self.late_ticks.pop_back_if(|(arrived, _)| slot(*arrived) == slot(now))
        {
            delay = delay.max(other + now.saturating_sub(arrived));
        }
        self.late_ticks.retain(|(arrived, _)| *arrived + REMEMBERED >= now);
        self.late_ticks.push_back((now, delay));
    }

    /// Returns whether a sample that arrived after a command may have been waiting in a node or on a link at that time.
    pub(super) fn may_reorder(&self, command: Duration, sample: Duration) -> bool {
        let forwarded = self.earliest_forwarded(sample);
        let has_waited = |&(ended, lasted): &(Duration, Duration)| {
            let waiting =
                ended.saturating_sub(lasted.saturating_add(TICK))..=ended + lasted.min(LONGEST_CATCH_UP);
            waiting.contains(&command) && forwarded.unwrap_or(sample) <= ended + DRAIN
        };
        forwarded.is_some_and(|forwarded| forwarded <= command) || self.pauses.iter().any(has_waited)
    }

    /// Returns whether a sample may have waited in a node or on a link, whenever a command came.
    pub(super) fn may_have_delayed(&self, sample: Duration) -> bool {
        let has_waited = |&(ended, lasted): &(Duration, Duration)| {
            (ended.saturating_sub(lasted)..=ended + lasted.min(DRAIN)).contains(&sample)
        };
        self.earliest_forwarded(sample).is_some() || self.pauses.iter().any(has_waited)
    }

    /// Returns how early another node may have begun to forward a sample, if a link was slow when it arrived.
    fn earliest_forwarded(&self, sample: Duration) -> Option<Duration> {
        // A blocked link stops its node from reading, and what has waited for that follows the ticks.
        let relevant =
            self.late_ticks.iter().filter(|(arrived, delay)| sample <= *arrived + DRAIN.min(*delay));
        // The previous tick in the same queue may have been on time.
        let earliest = relevant.map(|(arrived, delay)| arrived.saturating_sub(*delay + 2 * TICK)).min();
        earliest.filter(|earliest| *earliest <= sample)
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
        let is_delayed = |sample| stalls.may_have_delayed(ms(sample));
        assert_eq!([9_399, 9_990, 10_600, 10_601].map(is_delayed), [false, true, true, false]);
        stalls.add(Stall { ended_ms: u64::MAX, lasted_ms: u64::MAX }, ms(50_000));
        assert_eq!((stalls.pauses.len(), stalls.may_reorder(ms(0), ms(1))), (1, true));
    }

    /// Returns the record of a link that has the given delay at each time of sending, in milliseconds.
    fn link(delay: impl Fn(u64) -> u64) -> Stalls {
        let mut stalls = Stalls::default();
        (0..20_000).step_by(100).for_each(|sent| stalls.add_tick(ms(sent), ms(sent + delay(sent))));
        stalls
    }

    #[test]
    fn a_slow_link_concerns_the_samples_that_may_have_been_on_it_at_a_command() {
        let (quick, slow) = (link(|_| 249), link(|_| 400));
        let stalled = link(|sent| if (10_000..10_800).contains(&sent) { 10_800 - sent } else { 0 });
        for (stalls, command, sample, expected) in [
            (&quick, 10_000, 10_001, false),
            (&slow, 10_000, 11_000, true),
            (&slow, 10_000, 11_101, false),
            (&stalled, 9_000, 9_001, false),
            (&stalled, 9_799, 10_800, false),
            (&stalled, 9_901, 10_800, true),
            (&stalled, 10_799, 11_600, true),
            (&stalled, 10_799, 11_601, false),
        ] {
            assert_eq!(stalls.may_reorder(ms(command), ms(sample)), expected, "{command}, {sample}");
        }
        assert_eq!(stalled.late_ticks.len(), 1);
    }

    #[test]
    fn a_slow_link_extends_the_time_in_which_the_backlog_of_a_pause_arrives() {
        let mut stalls = link(|_| 2_000);
        stalls.add(Stall::between(ms(0), ms(600)).unwrap(), ms(10_000));
        assert_eq!([19_000, 19_500].map(|sample| stalls.may_reorder(ms(9_900), ms(sample))), [true, false]);
        stalls.add_tick(ms(0), ms(100_000));
        assert_eq!(stalls.late_ticks.len(), 1);
    }
}
