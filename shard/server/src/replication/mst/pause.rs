//! Decides whether a write may have waited while this process was paused.
//!
//! Another replica serves during a long pause. The writes that wait in the sockets meanwhile would get the newest
//! times, and so undo what that replica has acknowledged. They carry no time of their own, so all writes are refused
//! until they have been read.

use std::time::Duration;

/// A node sends to the others at each beat, and they replace it after 2 s of silence.
const LONGEST_GAP: Duration = Duration::from_millis(1_900);
/// The time to read the waiting requests. Less than [`LONGEST_GAP`], so that a node that is always late still writes.
const DRAIN: Duration = Duration::from_secs(1);

/// Detects pauses from the gaps between beats. All times are uptimes.
#[derive(Debug, Default)]
pub(super) struct Pauses {
    last: Option<Duration>,
    drained: Duration,
}

impl Pauses {
    /// Records that the process runs.
    pub(super) fn beat(&mut self, now: Duration) {
        if self.is_overdue(now) {
            self.drained = now + DRAIN;
        }
        self.last = Some(now);
    }

    /// Returns whether a pause has just ended. Requests may be read before the first beat after it.
    pub(super) fn is_recent(&self, now: Duration) -> bool {
        self.is_overdue(now) || now < self.drained
    }

    fn is_overdue(&self, now: Duration) -> bool {
        self.last.is_some_and(|last| now > last + LONGEST_GAP)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_recent(beats: &[u64], now: u64) -> bool {
        let mut pauses = Pauses::default();
        beats.iter().for_each(|at| pauses.beat(Duration::from_millis(*at)));
        pauses.is_recent(Duration::from_millis(now))
    }

    #[test]
    fn a_pause_counts_from_its_end_until_a_second_after_the_next_beat() {
        assert!(is_recent(&[0], 2_000));
        assert!(is_recent(&[0, 2_000], 2_999));
        assert!(!is_recent(&[0, 2_000], 3_000));
    }

    #[test]
    fn a_start_and_a_short_delay_do_not_count() {
        assert!(!is_recent(&[9_000], 9_000));
        assert!(!is_recent(&[0, 1_800], 1_800));
    }
}
