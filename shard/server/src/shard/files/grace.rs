//! Decides when the unnamed chunks of one file are removed. Counts rounds, and reads no clock.
//!
//! The chunks that are unnamed at some revision are marked together. They are removed after a grace period without
//! a transfer that may need them. Transfers of later versions do not count, so a busy file is cleaned up too.

use std::collections::BTreeSet;
use std::time::Duration;

use odgm_shard_protocol::model::file::Sha256;

/// Number of rounds in the grace period.
pub(in crate::shard) const ROUNDS: u32 = 20;
/// While space is short, a download holds its version for this long after each read.
const DOWNLOAD_PAUSE: Duration = Duration::from_secs(20);
/// The same for its last read before that version was replaced. Most such downloads are complete.
const NEXT_READ: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(in crate::shard) struct Grace {
    unmarked: Unmarked,
    marked: BTreeSet<Sha256>,
    /// The revision of the object when they were marked.
    revision: u64,
    /// Whether a version was committed since, which has ended the upload that they may have belonged to.
    is_superseded: bool,
    rounds_left: u32,
    pub(in crate::shard) downloads: Downloads,
}

/// The downloads that hold replaced versions even while space is short. Times are uptimes.
#[derive(Debug, Default, Clone, Copy)]
pub(in crate::shard) struct Downloads {
    /// The revision of the current manifest, or 0 if that is unknown.
    revision: u64,
    /// When the current version was last read.
    read_at: Option<Duration>,
    /// Until when the download of a replaced version may be running, and is known to be.
    presumed_until: Duration,
    running_until: Duration,
}

impl Downloads {
    pub(super) fn note_read(&mut self, started_at: Option<u64>, uptime: Duration) {
        if self.revision > 0 && started_at >= Some(self.revision) {
            self.read_at = Some(uptime);
        } else {
            self.running_until = uptime + DOWNLOAD_PAUSE;
        }
    }

    pub(super) fn note_commit(&mut self, revision: u64) {
        self.revision = revision;
        self.presumed_until = self.read_at.take().map_or(self.presumed_until, |read| read + NEXT_READ);
    }

    /// Returns whether a replaced version is about to be released, unless its download continues.
    pub(in crate::shard) fn is_undecided(&self, uptime: Duration) -> bool {
        uptime < self.presumed_until
    }
}

/// Whether there may be unnamed chunks that are not marked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::shard) enum Unmarked {
    #[default]
    None,
    Recent,
    /// Also from before this replica was serving.
    Inherited,
}

impl Grace {
    pub(in crate::shard) fn expect(&mut self, unmarked: Unmarked) {
        self.unmarked = self.unmarked.max(unmarked);
    }

    pub(super) fn note_upload(&mut self, chunk: Sha256) {
        self.expect(Unmarked::Recent);
        self.marked.remove(&chunk);
        if !self.is_superseded {
            self.rounds_left = ROUNDS + 1;
        }
    }

    pub(super) fn note_commit(&mut self, named: &[Sha256]) {
        self.expect(Unmarked::Recent);
        self.is_superseded = true;
        for chunk in named {
            self.marked.remove(chunk);
        }
    }

    pub(super) fn note_read(&mut self, chunk: Sha256, started_at: Option<u64>) {
        if self.marked.contains(&chunk) || started_at.is_some_and(|revision| revision < self.revision) {
            self.rounds_left = ROUNDS + 1;
        }
    }

    /// Counts a round, and returns whether there is work in it.
    pub(in crate::shard) fn advance(&mut self) -> bool {
        self.rounds_left = self.rounds_left.saturating_sub(1);
        if self.marked.is_empty() { self.unmarked != Unmarked::None } else { self.rounds_left == 0 }
    }

    /// Takes up to `limit` chunks whose grace period is over.
    pub(in crate::shard) fn take_due(&mut self, limit: usize) -> BTreeSet<Sha256> {
        let limit = if self.rounds_left == 0 { limit } else { 0 };
        let due: BTreeSet<_> = std::iter::from_fn(|| self.marked.pop_first()).take(limit).collect();
        // The removal may fail.
        if !due.is_empty() {
            self.expect(Unmarked::Recent);
        }
        due
    }

    /// Returns what to mark now. Take the view afterwards.
    pub(in crate::shard) fn take_unmarked(&mut self) -> Unmarked {
        if self.marked.is_empty() { std::mem::take(&mut self.unmarked) } else { Unmarked::None }
    }

    /// Marks the chunks that are unnamed at a revision. `overdue` are those that are inherited and were written more
    /// than a grace period ago. They go first and wait only one round, or a node that restarts often would keep them.
    pub(in crate::shard) fn mark(
        &mut self,
        revision: u64,
        unnamed: BTreeSet<Sha256>,
        overdue: BTreeSet<Sha256>,
    ) {
        if !overdue.is_empty() {
            self.expect(Unmarked::Recent);
        }
        let (marked, rounds_left) = if overdue.is_empty() { (unnamed, ROUNDS) } else { (overdue, 1) };
        *self = Grace {
            unmarked: self.unmarked,
            marked,
            revision,
            is_superseded: false,
            rounds_left,
            downloads: self.downloads,
        };
    }

    /// Returns whether there may be replaced chunks, and no download that needs them.
    pub(in crate::shard) fn may_hurry(&self, uptime: Duration) -> bool {
        !self.is_idle() && uptime >= self.downloads.presumed_until.max(self.downloads.running_until)
    }

    pub(in crate::shard) fn is_idle(&self) -> bool {
        self.marked.is_empty() && self.unmarked == Unmarked::None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk(number: u64) -> Sha256 {
        let mut hash = [0; 32];
        hash[..8].copy_from_slice(&number.to_le_bytes());
        Sha256(hash)
    }

    /// Runs a round of the upkeep.
    fn round(grace: &mut Grace, stored: &mut BTreeSet<Sha256>, named: &[Sha256], revision: u64) {
        if grace.advance() {
            *stored = &*stored - &grace.take_due(usize::MAX);
            if grace.take_unmarked() != Unmarked::None {
                let unnamed = stored.iter().copied().filter(|it| !named.contains(it));
                grace.mark(revision, unnamed.collect(), BTreeSet::new());
            }
        }
    }

    #[test]
    fn a_busy_file_keeps_the_chunks_of_its_downloads_and_stays_bounded() {
        for seed in 0..50_u64 {
            let mut state = seed;
            let mut below = |bound: u64| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                (state >> 33) % bound
            };
            let mut grace = Grace::default();
            let mut stored = BTreeSet::from([chunk(0)]);
            let mut downloads = Vec::new();
            for revision in 1..1000 {
                // Some versions return to the content of an earlier one.
                let named = [chunk(0), chunk(revision - below(revision.min(40)))];
                if stored.insert(named[1]) {
                    grace.note_upload(named[1]);
                }
                grace.note_commit(&named);
                downloads.push((revision, named[1], revision + below(60)));
                downloads.retain(|(_, _, end)| *end >= revision);
                round(&mut grace, &mut stored, &named, revision);
                for (started_at, needed, _) in &downloads {
                    grace.note_read(chunk(0), Some(*started_at));
                    assert!(stored.contains(needed), "seed {seed}");
                }
                assert!(stored.len() < 200, "seed {seed}");
            }
        }
    }

    #[test]
    fn an_upload_is_kept_until_it_has_paused_for_the_grace_period() {
        let mut grace = Grace::default();
        let mut stored = BTreeSet::new();
        for revision in 1..=5 {
            stored.insert(chunk(revision));
            grace.note_upload(chunk(revision));
            (0..ROUNDS).for_each(|_| round(&mut grace, &mut stored, &[], revision));
        }
        assert_eq!(stored.len(), 5);
        (0..=ROUNDS).for_each(|_| round(&mut grace, &mut stored, &[], 5));
        assert!(stored.is_empty() && grace.is_idle());
    }

    #[test]
    fn overdue_chunks_wait_one_round_unless_a_download_is_running() {
        for (started_at, removed) in [(6, 0), (7, 1)] {
            let mut grace = Grace::default();
            grace.mark(7, [chunk(1), chunk(2)].into(), [chunk(1)].into());
            grace.note_read(chunk(0), Some(started_at));
            grace.advance();
            assert_eq!(grace.take_due(usize::MAX).len(), removed);
        }
    }
}
