//! Every change gets the partition's next revision, without gaps, and is identical on every replica.

use std::collections::{BTreeMap, BTreeSet};

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

#[derive(Debug, Default)]
pub(super) struct Revisions {
    last: BTreeMap<Spot, u64>,
    /// Groups in which a process may have exited before it reported a durable change.
    unreported: BTreeSet<u64>,
}

impl Invariant for Revisions {
    fn name(&self) -> &'static str {
        "revisions"
    }

    fn source(&self) -> &'static str {
        "docs/reference/protocol.md, Revisions"
    }

    fn see(&mut self, facts: &Facts, at: Spot, seen: &Seen) -> Result<(), String> {
        match seen {
            Seen::Started { .. } | Seen::Wiped => {
                self.last.remove(&at);
            }
            Seen::Opened => {
                self.last.remove(&at);
                self.unreported.insert(at.group);
            }
            // Installing a snapshot skips revisions; the applied state gives the new revision.
            Seen::Applied { revision, .. } => {
                let ledger = facts.ledger.get(&at.group);
                let known = ledger.and_then(|ledger| ledger.keys().next_back().copied()).unwrap_or(0);
                if *revision <= known {
                    self.last.insert(at, *revision);
                }
            }
            Seen::Changed { changes } => {
                let ledger = facts.ledger.get(&at.group);
                for change in changes {
                    facts.coverage.check();
                    let before = self.last.insert(at, change.revision);
                    // A change that came with a snapshot, or is reported after its batch, is already in the
                    // ledger.
                    let known = ledger.and_then(|ledger| ledger.get(&change.revision));
                    if let Some(known) = known {
                        if known != change {
                            return Err(format!("revision {}: {change:?}, but {known:?}", change.revision));
                        }
                        continue;
                    }
                    if let Some(before) = before
                        && change.revision != before + 1
                    {
                        return Err(format!("revision {} follows {before}", change.revision));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn end(&mut self, facts: &Facts) -> Result<(), String> {
        for (group, ledger) in facts.ledger.iter().filter(|(group, _)| !self.unreported.contains(group)) {
            for (expected, revision) in (1..).zip(ledger.keys()) {
                if *revision != expected {
                    return Err(format!("group {group} has no change of revision {expected}"));
                }
            }
        }
        Ok(())
    }
}
