//! Once the wall clocks are correct, whatever they did before, writes are accepted and a key expires when its
//! TTL elapses.

use odgm_checker::history::Answer;

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

#[derive(Debug)]
pub(super) struct TimeToLive;

impl Invariant for TimeToLive {
    fn name(&self) -> &'static str {
        "time to live"
    }

    fn source(&self) -> &'static str {
        "docs/concepts/guarantees.md, Time to live"
    }

    fn see(&mut self, facts: &Facts, _: Spot, seen: &Seen) -> Result<(), String> {
        facts.coverage.check_if(matches!(seen, Seen::Lasted { .. }));
        match seen {
            Seen::Lasted { written: Answer::Done { .. }, read: Answer::Absent } => Ok(()),
            Seen::Lasted { written: Answer::Done { .. }, read } => {
                Err(format!("key with a ttl of one second still existed after five seconds: {read:?}"))
            }
            Seen::Lasted { written, .. } => Err(format!("write was not accepted: {written:?}")),
            _ => Ok(()),
        }
    }
}
