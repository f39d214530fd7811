//! Decides whether a write may have waited while this process was paused and another node served.
//!
//! The writes that wait in the sockets would get the newest times, and so undo what the other node has acknowledged.
//! They carry no time of their own, so all writes are refused until they have been read.

use std::time::Duration;

use crate::planted::{Bug, planted};

/// The others replace a node after 2 s of silence, and its last keep-alive may precede a pause by 0.5 s.
const LONGEST_GAP: Duration = Duration::from_millis(1_500);
/// After such a gap, the others may count a node as stalled although it is connected.
const STALL: Duration = Duration::from_secs(4);
/// The time between beats while the waiting requests are read.
pub(super) const DRAIN_STEP: Duration = Duration::from_millis(50);
/// The number of such beats. A second pause does not use them up.
const DRAIN_STEPS: u32 = 20;

/// The state of the connections to the other nodes since the last beat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Contact {
    /// There were none, or they were not examined.
    None,
    /// All have lasted.
    Kept,
    /// One has ended, or does not reply.
    Lost,
}

/// Detects pauses from the gaps between beats. All times are uptimes.
#[derive(Debug, Default)]
pub(crate) struct Pauses {
    last: Option<Duration>,
    steps_left: u32,
    drained: Duration,
}

impl Pauses {
    /// Records that the process runs. Returns whether the next beat is due after [`DRAIN_STEP`].
    pub(super) fn beat(&mut self, now: Duration, contact: Contact) -> bool {
        let may_be_replaced = match contact {
            Contact::None => false,
            Contact::Kept => self.gap(now) > STALL,
            Contact::Lost => self.is_overdue(now),
        };
        if may_be_replaced && !planted(Bug::IgnorePause) {
            self.steps_left = DRAIN_STEPS;
        } else if self.steps_left > 0 {
            (self.steps_left, self.drained) = (self.steps_left - 1, now);
        }
        self.last = Some(now);
        self.steps_left > 0
    }

    /// Returns whether there was a pause that the next beat has yet to judge.
    pub(crate) fn is_overdue(&self, now: Duration) -> bool {
        self.gap(now) > LONGEST_GAP
    }

    /// Returns when the pause began that the next beat has yet to judge.
    pub(super) fn overdue_since(&self, now: Duration) -> Option<Duration> {
        self.last.filter(|_| self.is_overdue(now))
    }

    /// Returns whether a write that was read at this time must be refused.
    pub(crate) fn is_stale(&self, arrived: Duration) -> bool {
        self.steps_left > 0 || arrived < self.drained
    }

    fn gap(&self, now: Duration) -> Duration {
        now.saturating_sub(self.last.unwrap_or(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(seconds: u64, contact: Contact) -> Pauses {
        let mut pauses = Pauses::default();
        assert!(!pauses.beat(Duration::from_secs(100), Contact::Lost));
        pauses.beat(Duration::from_secs(100 + seconds), contact);
        pauses
    }

    #[test]
    fn only_a_pause_in_which_another_node_may_have_served_refuses_writes() {
        let refuses = |contact| [1, 2, 5].map(|seconds| after(seconds, contact).is_stale(Duration::ZERO));
        assert_eq!(refuses(Contact::None), [false, false, false]);
        assert_eq!(refuses(Contact::Kept), [false, false, true]);
        assert_eq!(refuses(Contact::Lost), [false, true, true]);
    }

    #[test]
    fn a_second_pause_does_not_shorten_the_refusals_and_earlier_writes_stay_refused() {
        let (mut pauses, now) = (after(2, Contact::Lost), Duration::from_secs(104));
        for _ in 0..DRAIN_STEPS {
            assert!(pauses.is_stale(now));
            pauses.beat(now, Contact::Kept);
        }
        assert!(!pauses.is_stale(now));
        assert!(pauses.is_stale(Duration::from_secs(103)));
    }
}
