//! Without an injected fault, a process does not exit and none of its replicas stops.

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

#[derive(Debug)]
pub(super) struct NoFailure;

impl Invariant for NoFailure {
    fn name(&self) -> &'static str {
        "no failure without a fault"
    }

    fn source(&self) -> &'static str {
        "docs/reference/errors.md, Exit codes"
    }

    fn see(&mut self, facts: &Facts, _: Spot, seen: &Seen) -> Result<(), String> {
        facts.coverage.check_if(matches!(seen, Seen::Started { .. } | Seen::Opened));
        match seen {
            Seen::Failed { reason } => Err(reason.clone()),
            _ => Ok(()),
        }
    }
}
