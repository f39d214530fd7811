//! After a read barrier, a replica exposes everything that any replica applied before the barrier began.

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

#[derive(Debug)]
pub(super) struct Barrier;

impl Invariant for Barrier {
    fn name(&self) -> &'static str {
        "read barrier"
    }

    fn source(&self) -> &'static str {
        "Raft §6.4; docs/concepts/guarantees.md, Reads"
    }

    fn see(&mut self, facts: &Facts, _: Spot, seen: &Seen) -> Result<(), String> {
        facts.coverage.check_if(matches!(seen, Seen::BarrierPassed { committed: Some(_), .. }));
        match seen {
            Seen::BarrierPassed { committed, applied } if applied < committed => Err(format!(
                "read barrier passed with {applied:?} applied, but {committed:?} was committed before it began"
            )),
            _ => Ok(()),
        }
    }
}
