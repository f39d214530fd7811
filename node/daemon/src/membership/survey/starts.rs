//! Node starts, as announced and reported to other nodes.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use odgm_storage::unpoisoned::Unpoisoned;

/// The startup phase of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// The process is checking for other processes with its node id.
    Asks,
    /// The process participates in the cluster.
    Runs,
}

impl Phase {
    pub(super) fn name(self) -> &'static str {
        match self {
            Phase::Asks => "asks",
            Phase::Runs => "runs",
        }
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        [Phase::Asks, Phase::Runs].into_iter().find(|phase| phase.name() == name)
    }
}

/// One start of a node, as it is announced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Start {
    pub(super) phase: Phase,
    pub(super) epoch: u64,
}

impl Start {
    /// Returns whether this start must not run next to another start of its node.
    pub(super) fn yields_to(&self, other: &Start) -> bool {
        let runs = other.phase == Phase::Runs && other.epoch != self.epoch;
        let is_earlier = other.epoch < self.epoch;
        if self.phase == Phase::Asks { runs || is_earlier } else { runs && is_earlier }
    }
}

pub(super) type Seen = Arc<Mutex<BTreeSet<(u64, Start)>>>;

pub(super) fn starts_of(seen: &Seen, node: u64) -> BTreeSet<Start> {
    let seen = seen.lock().unpoisoned();
    seen.iter().filter(|(of, _)| *of == node).map(|(_, start)| *start).collect()
}

pub(super) fn hex(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}

pub(super) fn parse_line(line: &str) -> Option<Start> {
    let (phase, epoch) = line.split_once(' ')?;
    Some(Start { phase: Phase::parse(phase)?, epoch: hex(epoch)? })
}

pub(super) fn parse_key(key: &str) -> Option<(u64, Start)> {
    let mut chunks = key.rsplit('/');
    let epoch = hex(chunks.next()?)?;
    let phase = Phase::parse(chunks.next()?)?;
    Some((hex(chunks.next()?)?, Start { phase, epoch }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_two_starts_the_later_one_in_the_same_phase_or_the_one_that_asks_yields() {
        let [asks, runs] = [Phase::Asks, Phase::Runs].map(|phase| move |epoch| Start { phase, epoch });
        for (yields, stays) in [(asks(2), asks(1)), (runs(2), runs(1)), (asks(2), runs(1))] {
            assert!(yields.yields_to(&stays) && !stays.yields_to(&yields), "{yields:?} {stays:?}");
        }
        assert!(asks(1).yields_to(&runs(2)) && !runs(2).yields_to(&asks(1)));
        assert!(!asks(1).yields_to(&runs(1)), "both announcements of one process may be visible");
    }

    #[test]
    fn start_announcement_round_trips() {
        let start = Start { phase: Phase::Runs, epoch: 0x2f };
        assert_eq!(parse_key("@odgm/a/start/1e/runs/2f"), Some((0x1e, start)));
        assert_eq!(parse_line("runs 2f"), Some(start));
        for garbage in ["", "/", "@odgm/a/start/x/runs/1", "@odgm/a/start/1/dies/1"] {
            assert_eq!(parse_key(garbage), None);
        }
        for garbage in ["", "runs", "dies 1", "runs x"] {
            assert_eq!(parse_line(garbage), None);
        }
    }
}
