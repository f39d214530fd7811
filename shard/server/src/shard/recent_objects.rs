//! Lets a replay of one object skip the recent changes of all others.
//!
//! Each watch of one object checks every few seconds that it has missed no event. Reading the history for that would cost
//! the number of watches times the number of writes.

use std::collections::VecDeque;
use std::sync::Mutex;

use odgm_storage::unpoisoned::Unpoisoned;

use crate::state::{Change, Selection};

/// Maximum number of changes that are remembered, with 4 bytes each.
const MAX_CHANGES: usize = 1 << 17;

#[derive(Debug, Default)]
pub(super) struct RecentObjects(Mutex<Recent>);

#[derive(Debug, Default)]
struct Recent {
    /// The hashes of the objects of consecutive changes.
    hashes: VecDeque<u32>,
    /// The revision of the first of them.
    first: u64,
    /// The number of changes that may still be added without a question. A partition without such watches keeps nothing.
    allowance: usize,
}

impl RecentObjects {
    /// Takes the changes that were applied, in order.
    pub(super) fn note(&self, changes: &[Change]) {
        let recent = &mut *self.0.lock().unpoisoned();
        changes.iter().for_each(|change| recent.push(change.revision, change.key.object.as_str()));
    }

    /// Returns the first revision from `from` on that may concern the selection.
    pub(super) fn first_candidate(&self, selection: &Selection, from: u64) -> u64 {
        selection.object().map_or(from, |object| self.0.lock().unpoisoned().first_candidate(object, from))
    }
}

impl Recent {
    fn push(&mut self, revision: u64, object: &str) {
        let Some(allowance) = self.allowance.checked_sub(1) else { return self.hashes = VecDeque::new() };
        self.allowance = allowance;
        // A snapshot brings changes that are not reported.
        if revision != self.first + self.hashes.len() as u64 {
            self.hashes.clear();
            self.first = revision;
        } else if self.hashes.len() == MAX_CHANGES {
            self.hashes.pop_front();
            self.first += 1;
        }
        self.hashes.push_back(hash(object));
    }

    fn first_candidate(&mut self, object: &str, from: u64) -> u64 {
        self.allowance = MAX_CHANGES;
        let Some(start) = from.checked_sub(self.first).filter(|start| *start <= self.hashes.len() as u64)
        else {
            return from;
        };
        let wanted = hash(object);
        from + self.hashes.range(start as usize..).take_while(|hash| **hash != wanted).count() as u64
    }
}

fn hash(object: &str) -> u32 {
    xxhash_rust::xxh3::xxh3_64(object.as_bytes()) as u32
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn no_change_of_the_object_is_skipped_despite_gaps_and_a_return_to_an_earlier_revision() {
        let mut random = StdRng::seed_from_u64(1);
        let (mut recent, mut history, mut skipped) = (Recent::default(), vec![String::new()], 0);
        for _ in 0..20_000 {
            match random.random_range(0..200) {
                0 => history.push(random.random_range(0..30).to_string()),
                1 => history.truncate(history.len().saturating_sub(20).max(1)),
                _ => {}
            }
            history.push(random.random_range(0..30).to_string());
            recent.push(history.len() as u64 - 1, history.last().unwrap());
            let from = history.len().saturating_sub(random.random_range(0..60)).max(1);
            let object = random.random_range(0..30).to_string();
            let candidate = recent.first_candidate(&object, from as u64) as usize;
            assert!(!history[from..candidate].contains(&object));
            skipped += candidate - from;
        }
        assert!(skipped > 100_000, "{skipped}");
    }

    #[test]
    fn memory_is_bounded_and_is_freed_once_nobody_asks() {
        let mut recent = Recent::default();
        for revision in 1..=3 * MAX_CHANGES as u64 {
            if revision <= MAX_CHANGES as u64 {
                recent.first_candidate("a", revision);
            }
            recent.push(revision, "b");
            assert!(recent.hashes.len() <= MAX_CHANGES);
        }
        assert_eq!(recent.hashes.capacity(), 0);
    }
}
