//! A planned transfer loses no plain put and no captured sample.

use odgm_checker::history::text_of;
use odgm_shard_server::state::ChangeKind;

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

#[derive(Debug)]
pub(super) struct LosslessTransfer;

impl Invariant for LosslessTransfer {
    fn name(&self) -> &'static str {
        "lossless transfer"
    }

    fn source(&self) -> &'static str {
        "docs/concepts/guarantees.md, Transfers of leadership"
    }

    fn see(&mut self, facts: &Facts, _: Spot, seen: &Seen) -> Result<(), String> {
        let Seen::Published { values } = seen else { return Ok(()) };
        facts.coverage.check();
        let mut lost = values.clone();
        for change in facts.ledger.values().flat_map(|ledger| ledger.values()) {
            if let ChangeKind::Put(value) = &change.kind {
                lost.remove(&text_of(&value.payload));
            }
        }
        if lost.is_empty() { Ok(()) } else { Err(format!("{lost:?} of {} values were lost", values.len())) }
    }
}
