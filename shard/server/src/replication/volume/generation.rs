//! The generations of a data directory, and the rule that detects a rollback of the directory. Performs no
//! I/O.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

/// Maximum number of runs in a lineage. Generations older than the oldest run are not checked.
const MAX_RUNS: usize = 64;
/// Sequence increment after a restore, large enough to skip every generation of the lost branch.
const RESTORE_JUMP: u64 = 1 << 32;

/// One state of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Generation {
    /// Increases over the lifetime of the directory.
    pub(super) sequence: u64,
    /// The random id of the process that wrote this generation. A restored directory reaches the same
    /// sequence numbers again, but under a different id.
    pub(super) run: u64,
}

/// The generations that a directory has had.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Lineage {
    /// The first generation of each run, oldest first.
    runs: VecDeque<Generation>,
    /// The sequence number of the current generation.
    sequence: u64,
    /// Generations below this are not checked: their runs were dropped, or a restore was handled since.
    checked_from: u64,
}

impl Lineage {
    /// Returns the current generation, or `None` before the first one.
    pub(super) fn current(&self) -> Option<Generation> {
        self.runs.back().map(|last| Generation { sequence: self.sequence, run: last.run })
    }

    /// Starts the next generation in the process `run`.
    pub(super) fn advance(&mut self, run: u64) {
        self.sequence = self.sequence.saturating_add(1);
        if self.runs.back().is_none_or(|last| last.run != run) {
            self.runs.push_back(Generation { sequence: self.sequence, run });
        }
        if self.runs.len() > MAX_RUNS {
            self.runs.pop_front();
            self.checked_from = self.runs.front().map_or(0, |first| first.sequence);
        }
    }

    /// Returns whether the directory descends from a generation that another node has recorded.
    pub(super) fn contains(&self, remembered: Generation) -> bool {
        let run = self.runs.iter().rev().find(|first| first.sequence <= remembered.sequence);
        remembered.sequence < self.checked_from
            || (remembered.sequence <= self.sequence && run.is_some_and(|first| first.run == remembered.run))
    }

    /// Restarts the lineage above a lost sequence number, so that other nodes do not report the same restore
    /// again.
    pub(super) fn restart_after(&mut self, lost: u64, run: u64) {
        let sequence = self.sequence.max(lost).saturating_add(RESTORE_JUMP);
        *self = Lineage { runs: [Generation { sequence, run }].into(), sequence, checked_from: sequence };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advanced(mut lineage: Lineage, runs: &[u64]) -> Lineage {
        runs.iter().for_each(|run| lineage.advance(*run));
        lineage
    }

    #[test]
    fn a_directory_contains_every_generation_that_it_has_had() {
        let (mut lineage, mut had) = (Lineage::default(), Vec::new());
        for step in 0..10 * MAX_RUNS as u64 {
            lineage.advance(step / 3);
            had.extend(lineage.current());
        }
        assert_eq!(lineage.runs.len(), MAX_RUNS);
        assert!(had.into_iter().all(|generation| lineage.contains(generation)));
    }

    #[test]
    fn a_copy_lacks_later_generations_however_long_it_runs() {
        for copied in [&[][..], &[1], &[1, 1, 2]] {
            let copy = advanced(Lineage::default(), copied);
            // The original continues in the same process, or is restarted.
            for later in [2, 3] {
                let remembered = advanced(copy.clone(), &[later]).current().unwrap();
                assert!(!copy.contains(remembered));
                assert!(!advanced(copy.clone(), &[9; 100]).contains(remembered));
            }
        }
    }

    #[test]
    fn a_restore_is_reported_once_and_a_second_restore_again() {
        let copy = advanced(Lineage::default(), &[1]);
        let earlier = advanced(copy.clone(), &[2]).current().unwrap();
        let later = advanced(copy.clone(), &[2, 3, 3]).current().unwrap();
        let mut restored = copy.clone();
        restored.restart_after(earlier.sequence, 4);
        assert!(restored.contains(earlier) && restored.contains(later));
        assert!(!copy.contains(restored.current().unwrap()));
    }
}
