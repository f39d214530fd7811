//! Every event reports a committed change exactly as committed, however often it is delivered. A client that
//! watches continuously receives an event for every change, even if the server died before publishing it.

use std::collections::BTreeMap;

use odgm_checker::history::text_of;
use odgm_shard_server::state::ChangeKind;

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

#[derive(Debug, Default)]
pub(super) struct Events {
    /// The first event received, by group and revision.
    seen: BTreeMap<(u64, u64), (String, Option<String>)>,
}

impl Invariant for Events {
    fn name(&self) -> &'static str {
        "events"
    }

    fn source(&self) -> &'static str {
        "docs/concepts/guarantees.md, Events"
    }

    fn see(&mut self, facts: &Facts, at: Spot, seen: &Seen) -> Result<(), String> {
        let Seen::Event { revision, object, value, .. } = seen else { return Ok(()) };
        facts.coverage.check();
        let event = (object.clone(), value.clone());
        if let Some(change) = facts.ledger.get(&at.group).and_then(|ledger| ledger.get(revision)) {
            let committed = match &change.kind {
                ChangeKind::Put(value) => Some(text_of(&value.payload)),
                ChangeKind::Delete => None,
            };
            if change.key.object.as_str() != object || committed != *value {
                return Err(format!("event {revision} is {event:?}, but {change:?} was committed"));
            }
        }
        let first = self.seen.entry((at.group, *revision)).or_insert_with(|| event.clone());
        if *first != event {
            return Err(format!("event {revision} is {event:?}, but was {first:?} earlier"));
        }
        Ok(())
    }

    fn end(&mut self, facts: &Facts) -> Result<(), String> {
        for ((group, revision), event) in &self.seen {
            if !facts.ledger.get(group).is_some_and(|ledger| ledger.contains_key(revision)) {
                return Err(format!("event {event:?} of revision {revision} was never committed"));
            }
        }
        for (group, ledger) in &facts.ledger {
            if let Some(missed) =
                ledger.keys().find(|revision| !self.seen.contains_key(&(*group, **revision)))
            {
                return Err(format!("group {group}: no event received for revision {missed}"));
            }
        }
        Ok(())
    }
}
