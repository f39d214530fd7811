//! A planned transfer loses no plain put and no captured sample.

use std::collections::BTreeSet;

use odgm_checker::history::text_of;
use odgm_shard_server::state::{Change, ChangeKind};

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

#[derive(Debug, Default)]
pub(super) struct LosslessTransfer {
    /// The values that any divergent replica has stored.
    diverged: BTreeSet<String>,
}

impl Invariant for LosslessTransfer {
    fn name(&self) -> &'static str {
        "lossless transfer"
    }

    fn source(&self) -> &'static str {
        "docs/concepts/guarantees.md, Transfers of leadership"
    }

    fn see(&mut self, facts: &Facts, _: Spot, seen: &Seen) -> Result<(), String> {
        if let Seen::Diverged { changes } = seen {
            self.diverged.extend(changes.iter().filter_map(value));
        }
        let Seen::Published { values } = seen else { return Ok(()) };
        facts.coverage.check();
        let mut lost = values - &self.diverged;
        for stored in facts.ledger.values().flat_map(|ledger| ledger.values()).filter_map(value) {
            lost.remove(&stored);
        }
        if lost.is_empty() { Ok(()) } else { Err(format!("{lost:?} of {} values were lost", values.len())) }
    }
}

fn value(change: &Change) -> Option<String> {
    let ChangeKind::Put(value) = &change.kind else { return None };
    Some(text_of(&value.payload))
}
