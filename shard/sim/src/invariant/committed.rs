//! A replica never truncates or overwrites a committed entry that it holds.
//!
//! One exception is safe. If a later entry of the replica differs from the committed one, a majority without
//! this replica holds all entries up to that index. Before openraft installs a snapshot that conflicts in
//! this way, it drops all entries that it does not know to be committed.

use super::Invariant;
use crate::facts::{Facts, Seen, Spot};

#[derive(Debug)]
pub(super) struct CommittedStays;

impl Invariant for CommittedStays {
    fn name(&self) -> &'static str {
        "committed stays"
    }

    fn source(&self) -> &'static str {
        "Raft §5.4.3"
    }

    fn see(&mut self, facts: &Facts, at: Spot, seen: &Seen) -> Result<(), String> {
        let Some(committed) = facts.committed.get(&at.group) else { return Ok(()) };
        match seen {
            Seen::Truncated { keep } => {
                let from = keep.map_or(0, |keep| keep + 1);
                let Some(replica) = facts.replicas.get(&at) else { return Ok(()) };
                let last_decided =
                    replica.entries.range(from..).rfind(|(index, _)| committed.contains_key(index));
                if let Some((index, entry)) = last_decided
                    && committed[index] == entry.term
                {
                    return Err(format!("truncates the committed entry {index} of term {}", entry.term));
                }
            }
            Seen::Appended { entries } => {
                for (index, entry) in entries {
                    facts.coverage.check();
                    // An entry of a later term at this index would be a second commit.
                    if committed.get(index).is_some_and(|term| entry.term > *term) {
                        return Err(format!(
                            "appends an entry of term {} at index {index}, where a different entry is committed",
                            entry.term
                        ));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::{Replica, Stored};

    /// Makes a replica with entries 9 and 10 of term 1 drop both. `committed` lists the terms by index.
    fn truncate(committed: &[(u64, u64)]) -> Result<(), String> {
        let at = Spot { node: 1, group: 1 };
        let entries = [9, 10].map(|index| (index, Stored { term: 1, hash: index })).into();
        let facts = Facts {
            replicas: [(at, Replica { entries, ..Replica::default() })].into(),
            committed: [(at.group, committed.iter().copied().collect())].into(),
            ..Facts::default()
        };
        CommittedStays.see(&facts, at, &Seen::Truncated { keep: Some(8) })
    }

    #[test]
    fn a_committed_entry_may_be_dropped_only_when_a_majority_of_others_is_known_to_have_it() {
        assert_eq!(truncate(&[(9, 1), (10, 2)]), Ok(()));
        assert_eq!(truncate(&[(9, 1)]).unwrap_err(), "truncates the committed entry 9 of term 1");
        assert_eq!(truncate(&[(9, 1), (10, 1)]).unwrap_err(), "truncates the committed entry 10 of term 1");
    }
}
