//! A command with a request id takes effect once, however often it is sent, and a plain put at most once.
//! The check relies on every put of a run having a unique value.

use std::collections::BTreeMap;

use odgm_checker::history::text_of;
use odgm_shard_server::state::ChangeKind;

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

#[derive(Debug, Default)]
pub(super) struct ExactlyOnce {
    /// Revisions by group and value.
    revisions: BTreeMap<(u64, String), u64>,
}

impl Invariant for ExactlyOnce {
    fn name(&self) -> &'static str {
        "exactly once"
    }

    fn source(&self) -> &'static str {
        "docs/reference/protocol.md, Request ids"
    }

    fn see(&mut self, facts: &Facts, at: Spot, seen: &Seen) -> Result<(), String> {
        let Seen::Changed { changes } = seen else { return Ok(()) };
        for change in changes {
            let ChangeKind::Put(value) = &change.kind else { continue };
            let text = text_of(&value.payload);
            // Counter values repeat after a delete.
            if !text.starts_with('c') {
                continue;
            }
            facts.coverage.check();
            let first = *self.revisions.entry((at.group, text.clone())).or_insert(change.revision);
            if first != change.revision {
                return Err(format!("{text} was put at revision {first} and again at {}", change.revision));
            }
        }
        Ok(())
    }
}
