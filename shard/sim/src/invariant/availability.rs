//! No request for a key goes unanswered for three seconds while a reachable replica serves the key.

use std::time::Duration;

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

/// Maximum time that a client may go without a reply.
const MAX_UNANSWERED: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct Availability;

impl Invariant for Availability {
    fn name(&self) -> &'static str {
        "availability"
    }

    fn source(&self) -> &'static str {
        "docs/concepts/guarantees.md, Failures"
    }

    fn see(&mut self, facts: &Facts, _: Spot, seen: &Seen) -> Result<(), String> {
        facts.coverage.check_if(matches!(
            seen,
            Seen::Unanswered { reachable: true, .. } | Seen::Answered { .. } | Seen::Stamped { .. }
        ));
        match seen {
            Seen::Unanswered { object, waited, reachable: true } if *waited >= MAX_UNANSWERED => {
                Err(format!("no reply for {object} within {waited:?} although a replica served it"))
            }
            _ => Ok(()),
        }
    }
}
