//! An entry that the log reported as durable survives a restart.

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

#[derive(Debug)]
pub(super) struct DurableStays;

impl Invariant for DurableStays {
    fn name(&self) -> &'static str {
        "durable stays"
    }

    fn source(&self) -> &'static str {
        "docs/internals/formats/log.md"
    }

    fn see(&mut self, facts: &Facts, at: Spot, seen: &Seen) -> Result<(), String> {
        let Seen::Started { purged, entries, .. } = seen else { return Ok(()) };
        let Some(before) = facts.replicas.get(&at) else { return Ok(()) };
        let from = purged.map_or(0, |purged| purged.index + 1);
        for (index, term) in before.durable.range(from..) {
            facts.coverage.check();
            let found = entries.get(index).map(|entry| entry.term);
            if found != Some(*term) {
                return Err(format!(
                    "entry {index} of term {term} was durable, but {found:?} was found at startup"
                ));
            }
        }
        Ok(())
    }
}
