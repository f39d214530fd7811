//! A healthy, connected majority serves within a bound while the faults of the other nodes last.

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

#[derive(Debug)]
pub(super) struct MajorityServes;

impl Invariant for MajorityServes {
    fn name(&self) -> &'static str {
        "a majority serves"
    }

    fn source(&self) -> &'static str {
        "docs/concepts/guarantees.md, Failures"
    }

    fn see(&mut self, facts: &Facts, _: Spot, seen: &Seen) -> Result<(), String> {
        facts.coverage.check_if(matches!(seen, Seen::Served));
        match seen {
            Seen::Unserved { waited } => {
                Err(format!("a healthy majority served no write and read within {waited:?}"))
            }
            _ => Ok(()),
        }
    }
}
