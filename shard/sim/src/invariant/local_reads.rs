//! A read without a barrier may be stale. It returns only committed values, and reports an object as absent
//! only if it was absent at some time.

use std::collections::BTreeMap;

use odgm_checker::history::{Answer, text_of};
use odgm_shard_server::state::ChangeKind;

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

#[derive(Debug, Default)]
pub(super) struct LocalReads {
    /// Values that were read before their change was observed: (group, object, revision) → value.
    early: BTreeMap<(u64, String, u64), String>,
}

impl Invariant for LocalReads {
    fn name(&self) -> &'static str {
        "local reads"
    }

    fn source(&self) -> &'static str {
        "docs/concepts/guarantees.md, Reads"
    }

    fn see(&mut self, facts: &Facts, at: Spot, seen: &Seen) -> Result<(), String> {
        let Seen::ReadLocally { operation } = seen else { return Ok(()) };
        let Answer::Value { value, revision } = &operation.answer else { return Ok(()) };
        facts.coverage.check();
        let known = facts.ledger.get(&at.group).and_then(|ledger| ledger.get(revision));
        match known.map(|change| &change.kind) {
            Some(ChangeKind::Put(put)) if text_of(&put.payload) == *value => Ok(()),
            None => {
                self.early.insert((at.group, operation.object.clone(), *revision), value.clone());
                Ok(())
            }
            Some(other) => Err(format!(
                "read of {} returned {value} at revision {revision}, which is {other:?}",
                operation.object
            )),
        }
    }

    fn end(&mut self, facts: &Facts) -> Result<(), String> {
        for ((group, object, revision), value) in &self.early {
            let known = facts.ledger.get(group).and_then(|ledger| ledger.get(revision));
            match known.map(|change| &change.kind) {
                Some(ChangeKind::Put(put)) if text_of(&put.payload) == *value => {}
                other => {
                    return Err(format!(
                        "read of {object} returned {value} at revision {revision}, which is {other:?}"
                    ));
                }
            }
        }
        Ok(())
    }
}
