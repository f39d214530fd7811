//! A divergent replica assigns consecutive revisions and increasing times to the changes that it accepts,
//! local or merged.

use std::collections::BTreeMap;

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

/// The last change observed at a replica.
#[derive(Debug, Default)]
struct Last {
    revision: u64,
    time: u64,
    /// Whether the replica restarted. Changes that were durable when the process exited may not have been
    /// reported.
    reopened: bool,
}

#[derive(Debug, Default)]
pub(super) struct ReplicaOrder {
    last: BTreeMap<Spot, Last>,
}

impl Invariant for ReplicaOrder {
    fn name(&self) -> &'static str {
        "order of a replica"
    }

    fn source(&self) -> &'static str {
        "docs/reference/protocol.md, Kinds of collections"
    }

    fn see(&mut self, facts: &Facts, at: Spot, seen: &Seen) -> Result<(), String> {
        match seen {
            Seen::Wiped => drop(self.last.remove(&at)),
            Seen::Opened => self.last.entry(at).or_default().reopened = true,
            Seen::Diverged { changes } => {
                for change in changes {
                    facts.coverage.check();
                    let last = self.last.entry(at).or_default();
                    let follows = match last.reopened {
                        true => change.revision > last.revision,
                        false => change.revision == last.revision + 1,
                    };
                    if !follows || change.time <= last.time {
                        return Err(format!("{change:?} follows {last:?}"));
                    }
                    *last = Last { revision: change.revision, time: change.time, reopened: false };
                }
            }
            _ => {}
        }
        Ok(())
    }
}
