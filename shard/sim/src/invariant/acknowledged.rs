//! An acknowledged write appears in the history of its partition as acknowledged; a rejected write does not
//! appear.

use std::collections::BTreeSet;

use odgm_checker::history::{Action, Answer, Operation, text_of};
use odgm_shard_server::state::ChangeKind;

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

#[derive(Debug, Default)]
pub(super) struct Acknowledged {
    refused: BTreeSet<(u64, String)>,
}

impl Invariant for Acknowledged {
    fn name(&self) -> &'static str {
        "acknowledged is kept"
    }

    fn source(&self) -> &'static str {
        "docs/concepts/guarantees.md, Writes"
    }

    fn see(&mut self, facts: &Facts, at: Spot, seen: &Seen) -> Result<(), String> {
        let Seen::Answered { operation } = seen else { return Ok(()) };
        let Operation { object, action, answer, .. } = operation;
        let revision = match (action, answer) {
            (Action::Put { .. } | Action::Increment { .. }, Answer::Done { revision, .. }) => *revision,
            (Action::Put { value, .. }, answer) if answer.refuses() => {
                self.refused.insert((at.group, value.clone()));
                return Ok(());
            }
            _ => return Ok(()),
        };
        facts.coverage.check();
        let change = facts.ledger.get(&at.group).and_then(|ledger| ledger.get(&revision));
        let Some(change) = change else {
            return Err(format!(
                "{action:?} of {object} was acknowledged at revision {revision} but never applied"
            ));
        };
        let value = match &change.kind {
            ChangeKind::Put(value) => Some(text_of(&value.payload)),
            ChangeKind::Delete => None,
        };
        let wanted = match (action, answer) {
            (Action::Put { value, .. }, _) => Some(value.clone()),
            (_, Answer::Done { value, .. }) => value.clone(),
            _ => None,
        };
        if change.key.object.as_str() != object || value != wanted {
            return Err(format!("revision {revision} is {change:?}, but {action:?} got {answer:?}"));
        }
        Ok(())
    }

    fn end(&mut self, facts: &Facts) -> Result<(), String> {
        for (group, ledger) in &facts.ledger {
            for change in ledger.values() {
                let ChangeKind::Put(value) = &change.kind else { continue };
                let text = text_of(&value.payload);
                if self.refused.contains(&(*group, text.clone())) {
                    return Err(format!("{text} was rejected but written at revision {}", change.revision));
                }
            }
        }
        Ok(())
    }
}
