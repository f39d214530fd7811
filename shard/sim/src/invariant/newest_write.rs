//! A captured key has the value of its last sample or command.

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

#[derive(Debug)]
pub(super) struct NewestWriteWins;

impl Invariant for NewestWriteWins {
    fn name(&self) -> &'static str {
        "the newest write wins"
    }

    fn source(&self) -> &'static str {
        "docs/build/capture.md, Guarantees"
    }

    fn see(&mut self, facts: &Facts, _: Spot, seen: &Seen) -> Result<(), String> {
        let Seen::ReadCaptured { object, expected, found } = seen else { return Ok(()) };
        facts.coverage.check_unless(expected.len() > 1);
        if expected.contains(found) {
            Ok(())
        } else {
            Err(format!("{object} is {found:?} instead of {expected:?}"))
        }
    }
}
