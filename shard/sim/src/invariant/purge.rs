//! The log is never purged past what a stored snapshot restores.

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

#[derive(Debug)]
pub(super) struct PurgeBound;

impl Invariant for PurgeBound {
    fn name(&self) -> &'static str {
        "purge bound"
    }

    fn source(&self) -> &'static str {
        "ARCHITECTURE.md, Invariants; Raft §7"
    }

    fn see(&mut self, facts: &Facts, _: Spot, seen: &Seen) -> Result<(), String> {
        let Seen::Purged { upto, restorable } = seen else { return Ok(()) };
        facts.coverage.check();
        if restorable.is_some_and(|restorable| upto.index <= restorable) {
            return Ok(());
        }
        Err(format!("purges up to {upto:?}, but snapshots only cover {restorable:?}"))
    }
}
