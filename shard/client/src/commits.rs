//! Holds the changes of a partition back until their commit is complete. Sends nothing and reads no clock.

use std::collections::{BTreeSet, VecDeque};

/// The number of ends that are remembered while changes before them are missing.
const MAX_ENDS: usize = 1024;

#[derive(Debug)]
pub(super) struct Commits<T> {
    /// The changes with their revisions.
    held: VecDeque<(u64, T)>,
    /// Revisions at which no command is incomplete.
    ends: BTreeSet<u64>,
    /// The revision of the last page of a list. The pages agree only from there on.
    floor: u64,
    /// Whether the pages of a list must share a view, because the history is too short to bring them to one revision.
    pub(super) needs_view: bool,
}

impl<T> Commits<T> {
    pub(super) fn new() -> Self {
        Commits { held: VecDeque::new(), ends: BTreeSet::new(), floor: 0, needs_view: false }
    }

    pub(super) fn is_open(&self) -> bool {
        !self.held.is_empty()
    }

    pub(super) fn hold(&mut self, revision: u64, change: T) {
        self.held.push_back((revision, change));
    }

    pub(super) fn note_end(&mut self, revision: u64) {
        if self.ends.len() == MAX_ENDS {
            self.ends.pop_last();
        }
        self.ends.insert(revision);
    }

    pub(super) fn note_page(&mut self, revision: u64) {
        self.floor = revision;
    }

    /// Returns whether all pages of the last list had the revision of the first.
    pub(super) fn is_one_view(&self, first: u64) -> bool {
        self.floor == first
    }

    /// Forgets all revisions. What is held is released together with the list that follows.
    pub(super) fn restart(&mut self) {
        self.held.iter_mut().for_each(|(revision, _)| *revision = 0);
        self.ends.clear();
    }

    /// Removes the complete commits, given that all changes before `next` have arrived.
    pub(super) fn release(&mut self, next: u64) -> impl Iterator<Item = T> {
        let later = self.ends.split_off(&next);
        let end = std::mem::replace(&mut self.ends, later).pop_last().filter(|end| *end >= self.floor);
        let count = end.map_or(0, |end| self.held.partition_point(|(revision, _)| *revision <= end));
        self.held.drain(..count).map(|(_, change)| change)
    }

    pub(super) fn release_all(&mut self) -> impl Iterator<Item = T> {
        self.held.drain(..).map(|(_, change)| change)
    }
}
