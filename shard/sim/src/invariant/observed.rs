//! The invariants that follow from the observations of clients alone. `odgm-torture` runs the same checks.

use super::Invariant;
use crate::coordination::{self, Observation};
use crate::facts::{Facts, Seen, Spot};

pub(super) const TOKENS: Observed = Observed { name: "tokens grow", check: coordination::tokens };
pub(super) const FINISHED_ONCE: Observed =
    Observed { name: "finished once", check: coordination::finished_once };
pub(super) const NONE_LOST: Observed = Observed { name: "no item lost", check: coordination::none_lost };
pub(super) const MERGES: Observed = Observed { name: "no merged field lost", check: coordination::merges };

pub(super) struct Observed {
    name: &'static str,
    check: fn(&[Observation]) -> Vec<String>,
}

impl Invariant for Observed {
    fn name(&self) -> &'static str {
        self.name
    }

    fn source(&self) -> &'static str {
        "docs/concepts/guarantees.md, Locks and work queues"
    }

    fn see(&mut self, _: &Facts, _: Spot, _: &Seen) -> Result<(), String> {
        Ok(())
    }

    fn end(&mut self, facts: &Facts) -> Result<(), String> {
        facts.observations.values().flat_map(|history| (self.check)(history)).next().map_or(Ok(()), Err)
    }
}
