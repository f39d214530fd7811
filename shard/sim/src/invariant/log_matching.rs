//! Two logs that hold an entry with the same index and term are identical up to that entry. Checked by
//! induction: the entries are equal, and their predecessors have the same term.

use std::collections::BTreeMap;

use super::Invariant;
use crate::facts::{Facts, Seen, Spot, Stored};

#[derive(Debug, Default)]
pub(super) struct LogMatching {
    /// By group, index and term: the entry's hash and, if observed, the term of its predecessor.
    entries: BTreeMap<(u64, u64, u64), (u64, Option<u64>)>,
}

impl Invariant for LogMatching {
    fn name(&self) -> &'static str {
        "log matching"
    }

    fn source(&self) -> &'static str {
        "Raft §5.3"
    }

    fn see(&mut self, facts: &Facts, at: Spot, seen: &Seen) -> Result<(), String> {
        let Seen::Appended { entries } = seen else { return Ok(()) };
        let mut before = entries.first().and_then(|(index, _)| {
            let index = index.checked_sub(1)?;
            facts.replicas.get(&at)?.entries.get(&index).map(|entry| entry.term)
        });
        for (index, Stored { term, hash }) in entries {
            facts.coverage.check();
            let known = self.entries.entry((at.group, *index, *term)).or_insert((*hash, before));
            known.1 = known.1.or(before);
            if known.0 != *hash || (before.is_some() && known.1 != before) {
                return Err(format!("a different entry with index {index} and term {term} already exists"));
            }
            before = Some(*term);
        }
        Ok(())
    }
}
