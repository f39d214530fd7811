//! Decides whether the local disk hangs. A write to such a disk returns after minutes or never, without an error, so
//! the node probes its disk in every round.

use std::time::Duration;

/// The length of a round.
pub(super) const ROUND: Duration = Duration::from_secs(1);
/// Number of rounds after which a write is overdue.
const OVERDUE_ROUNDS: u32 = 5;

/// The number of rounds for which a write has been in flight.
#[derive(Debug, Default)]
pub(super) struct Probe(Option<u32>);

impl Probe {
    /// Begins a round, and returns whether a write is due.
    pub(super) fn begin_round(&mut self) -> bool {
        self.0 = Some(self.0.map_or(0, |rounds| rounds.saturating_add(1)));
        self.0 == Some(0)
    }

    pub(super) fn end_write(&mut self) {
        self.0 = None;
    }

    /// Returns how long the write has been in flight, if it is overdue.
    pub(super) fn hangs(&self) -> Option<Duration> {
        self.0.filter(|rounds| *rounds >= OVERDUE_ROUNDS).map(|rounds| ROUND * rounds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_hangs_when_one_write_takes_too_long() {
        let mut probe = Probe::default();
        assert!(probe.begin_round());
        for _ in 0..OVERDUE_ROUNDS {
            assert_eq!((probe.hangs(), probe.begin_round()), (None, false));
        }
        assert_eq!(probe.hangs(), Some(Duration::from_secs(5)));
        probe.end_write();
        assert_eq!((probe.hangs(), probe.begin_round()), (None, true));
    }
}
