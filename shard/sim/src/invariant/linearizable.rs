//! Reads and conditional writes of an object appear to execute sequentially, each between its call and its
//! reply.

use std::collections::BTreeMap;

use odgm_checker::history::{Action, Answer, Operation, text_of};
use odgm_checker::linearize::{Verdict, check};
use odgm_shard_server::state::{Change, ChangeKind};

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

#[derive(Debug, Default)]
pub(super) struct Linearizable {
    histories: BTreeMap<(u64, String), Vec<Operation>>,
}

/// Resolves puts of unknown outcome from the final ledger: each took effect at a known revision, or never.
fn decide(history: &mut [Operation], object: &str, ledger: &BTreeMap<u64, Change>) {
    let mut revisions = BTreeMap::new();
    for change in ledger.values().filter(|change| change.key.object.as_str() == object) {
        if let ChangeKind::Put(value) = &change.kind {
            revisions.insert(text_of(&value.payload), change.revision);
        }
    }
    for operation in history.iter_mut().filter(|operation| operation.answer == Answer::Unknown) {
        let Action::Put { value, .. } = &operation.action else { continue };
        match revisions.get(value) {
            None => operation.answer = Answer::Refused,
            Some(revision) => {
                operation.answer = Answer::Done { revision: *revision, value: None };
                operation.answered = u64::MAX;
            }
        }
    }
}

impl Invariant for Linearizable {
    fn name(&self) -> &'static str {
        "linearizability"
    }

    fn source(&self) -> &'static str {
        "docs/concepts/guarantees.md, Reads; Herlihy and Wing 1990"
    }

    fn see(&mut self, _: &Facts, at: Spot, seen: &Seen) -> Result<(), String> {
        if let Seen::Answered { operation } = seen {
            let history = self.histories.entry((at.group, operation.object.clone())).or_default();
            history.push(operation.clone());
        }
        Ok(())
    }

    fn end(&mut self, facts: &Facts) -> Result<(), String> {
        for ((group, object), history) in &mut self.histories {
            if let Some(ledger) = facts.ledger.get(group) {
                decide(history, object, ledger);
            }
            facts.coverage.check();
            match check(history) {
                Verdict::Linearizable => {}
                Verdict::Undecided => {
                    return Err(format!(
                        "{object} of group {group}: linearizability of {} operations is undecided",
                        history.len()
                    ));
                }
                Verdict::Violated(why) => {
                    return Err(format!("{object} of group {group}: {why}"));
                }
            }
        }
        Ok(())
    }
}
