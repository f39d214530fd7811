//! The invariants that follow from the observations of clients alone. `odgm-torture` runs the same checks.

use odgm_checker::coordination::{self, Observation};

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

pub(super) const TOKENS: Observed = Observed {
    name: "tokens grow",
    check: coordination::tokens,
    needs: |seen| matches!(seen, Observation::Held(_)),
};
pub(super) const FINISHED_ONCE: Observed = Observed {
    name: "finished once",
    check: coordination::finished_once,
    needs: |seen| matches!(seen, Observation::Finished(_)),
};
pub(super) const NONE_LOST: Observed = Observed {
    name: "no item lost",
    check: coordination::none_lost,
    needs: |seen| matches!(seen, Observation::Drained),
};
pub(super) const MERGES: Observed = Observed {
    name: "no merged field lost",
    check: coordination::merges,
    needs: |seen| matches!(seen, Observation::Read { .. }),
};

pub(super) struct Observed {
    name: &'static str,
    check: fn(&[Observation]) -> Vec<String>,
    /// Selects the observations without which the check cannot fail.
    needs: fn(&Observation) -> bool,
}

impl Invariant for Observed {
    fn name(&self) -> &'static str {
        self.name
    }

    fn source(&self) -> &'static str {
        "docs/concepts/guarantees.md, Locks and work queues"
    }

    fn see(&mut self, facts: &Facts, _: Spot, seen: &Seen) -> Result<(), String> {
        facts.coverage.check_if(matches!(seen, Seen::Observed(seen) if (self.needs)(seen)));
        Ok(())
    }

    fn end(&mut self, facts: &Facts) -> Result<(), String> {
        facts.observations.values().flat_map(|history| (self.check)(history)).next().map_or(Ok(()), Err)
    }
}
