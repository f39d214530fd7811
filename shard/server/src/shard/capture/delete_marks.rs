//! The deletes of captured keys that are to be marked. A mark outlasts the history, and keeps the value in the cache of
//! a publisher from returning.
//!
//! A publisher may be offline when its key is deleted, so a partition that has seen an advanced publisher marks all
//! deletes. No mark is ever removed, and copies carry all of them. Beyond [`MAX_MARKS`], it therefore marks only those that a
//! connected publisher needs.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use odgm_shard_protocol::model::{MarkedTopic, TopicMark};
use odgm_shard_protocol::object::ObjectKey;
use odgm_storage::unpoisoned::Unpoisoned;

use crate::Result;
use crate::state::ObjectView;
use crate::state::topic_marks::is_topic;

const MAX_MARKS: usize = 256;

/// Every replica collects the deletes, in case the serving one fails before it has marked them.
#[derive(Debug, Default)]
pub(super) struct DeleteMarks {
    /// The commit times, NTP64.
    pending: Mutex<BTreeMap<ObjectKey, u64>>,
    has_begun: AtomicBool,
    is_full: AtomicBool,
}

impl DeleteMarks {
    /// Notes that the partition has seen an advanced publisher.
    pub(super) fn begin(&self) {
        self.has_begun.store(true, Ordering::Relaxed);
    }

    pub(super) fn has_space(&self) -> bool {
        self.has_begun.load(Ordering::Relaxed)
            && !self.is_full.load(Ordering::Relaxed)
            && self.pending.lock().unpoisoned().len() < MAX_MARKS
    }

    pub(super) fn set_full(&self) {
        self.is_full.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pending.lock().unpoisoned().is_empty()
    }

    /// If so many are pending that this delete is left out, their marks fill the partition.
    pub(super) fn add(&self, key: ObjectKey, time: u64, is_needed: bool) {
        let has_space = self.has_space();
        let mut pending = self.pending.lock().unpoisoned();
        if has_space || (is_needed && pending.len() < 32 * MAX_MARKS) {
            pending.insert(key, time);
        }
    }

    /// Removes and returns some of the pending marks.
    pub(super) fn take(&self, most: usize) -> Vec<MarkedTopic> {
        let mut pending = self.pending.lock().unpoisoned();
        let deletes = std::iter::from_fn(|| pending.pop_first()).take(most);
        deletes.map(|(key, time)| MarkedTopic { key, mark: TopicMark::Deleted, time }).collect()
    }
}

/// Returns whether a partition has so many marks that it may lack that of a delete. Blocks on disk I/O.
pub(super) fn is_full(view: &ObjectView) -> Result<bool> {
    Ok(view.topic_marks()?.iter().filter(|mark| !is_topic(&mark.key)).count() >= MAX_MARKS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beyond_the_limit_only_the_deletes_that_a_publisher_needs_are_marked() {
        let marks = DeleteMarks::default();
        let add = |number: usize, is_needed| marks.add(format!("key{number}").parse().unwrap(), 7, is_needed);
        add(0, false);
        assert!(marks.is_empty());
        marks.begin();
        (0..2 * MAX_MARKS).for_each(|number| add(number, false));
        assert_eq!(marks.take(usize::MAX).len(), MAX_MARKS);
        marks.set_full();
        add(1, false);
        add(2, true);
        assert_eq!(Vec::from_iter(marks.take(9).iter().map(|mark| mark.key.to_string())), ["key2"]);
    }
}
