//! Once the faults have healed, every lock can be acquired and every queue can be drained, whatever the clients
//! that vanished left behind.

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

#[derive(Debug)]
pub(super) struct Progress;

impl Invariant for Progress {
    fn name(&self) -> &'static str {
        "progress"
    }

    fn source(&self) -> &'static str {
        "docs/concepts/guarantees.md, Locks and work queues"
    }

    fn see(&mut self, facts: &Facts, _: Spot, seen: &Seen) -> Result<(), String> {
        facts.coverage.check_if(matches!(seen, Seen::Settled { .. }));
        match seen {
            Seen::Stuck { what } => Err(format!("{what} after the faults had healed")),
            _ => Ok(()),
        }
    }
}
