//! Decides the maintenance of a store: which tables are merged, and how much dead data is tolerated. Pure functions.
//!
//! A step merges one range of keys, and needs space only for the tables that overlap it. Steps have two purposes:
//! [`tiers`] keep the number of runs small, and a [`Goal`] removes overwritten rows, deleted rows and tombstones. The
//! same goal selects the value files to rewrite.

#[cfg(test)]
mod model;
pub(super) mod tiers;

use bytes::Bytes;

use self::tiers::{LEVELS, MERGE_RUNS, Stack};

/// The level in which tombstones are dropped.
pub(super) const LAST_LEVEL: usize = LEVELS - 1;
/// The bounds on the size of a new table, and the number of tables at which it starts to grow.
const TABLE_BYTES: (u64, u64) = (4 << 20, 24 << 20);
const TABLES: u64 = 128;
/// The space that a node reserves for a step, in tables.
const RESERVED_TABLES: u64 = 10;
/// The most that a step reads. The tables at its end are written twice, so a larger step wastes less.
const STEP_BYTES: u64 = 256 << 20;
/// A smaller table is not split to make a step fit.
const MIN_SPLIT_BYTES: u64 = 512 << 10;

/// Returns the size of the new tables of a tree.
pub(super) fn table_bytes(tree_bytes: u64) -> u64 {
    (tree_bytes / TABLES).clamp(TABLE_BYTES.0, TABLE_BYTES.1)
}

/// Returns the free space in which the maintenance of a tree always makes progress.
pub(super) fn reserve(tree_bytes: u64, largest_table: u64) -> u64 {
    (RESERVED_TABLES * table_bytes(tree_bytes)).max(largest_table).min(tree_bytes)
}

/// The disk of a node, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct NodeSpace {
    /// What clients may still fill.
    pub(super) spare: u64,
    pub(super) stored: u64,
    /// The part of `stored` that no reader needs.
    pub(super) dead: u64,
}

/// How much dead data makes a rewrite worthwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Goal {
    /// The least share of the rewritten files, in thousandths.
    pub(super) share: u64,
    /// The least amount in a tree.
    pub(super) bytes: u64,
    /// What a tombstone counts for, because each scan has to skip it.
    pub(super) tombstone_bytes: u64,
    /// Whether free space is scarcer than dead data.
    pub(super) is_pressed: bool,
}

impl Goal {
    /// The merges of a busy store remove much of its dead data anyway.
    pub(super) const BUSY: Goal =
        Goal { share: 450, bytes: 32 << 20, tombstone_bytes: 128, is_pressed: false };
    const QUIET: Goal = Goal { bytes: 512 << 10, tombstone_bytes: 512, ..Goal::BUSY };

    pub(super) fn new(space: NodeSpace, is_quiet: bool) -> Goal {
        let relaxed = if is_quiet { Goal::QUIET } else { Goal::BUSY };
        if space.dead < space.spare {
            return relaxed;
        }
        // Some files are always emptier than the average. The lower bound limits the wear on a disk that stays full.
        let average = space.dead.saturating_mul(1000) / space.stored.max(1);
        let share = (average * 7 / 8).clamp(if space.spare == 0 { 16 } else { 64 }, relaxed.share);
        Goal { share, bytes: 128 << 10, tombstone_bytes: 0, is_pressed: true }
    }
}

/// What the policy knows of a table.
#[derive(Debug, Clone)]
pub(super) struct TableFacts {
    pub(super) level: usize,
    pub(super) first: Bytes,
    pub(super) last: Bytes,
    pub(super) bytes: u64,
    pub(super) rows: u64,
    pub(super) dead: Vec<Dead>,
}

/// An estimate of the dead data near a key.
#[derive(Debug, Clone)]
pub(super) struct Dead {
    pub(super) key: Bytes,
    pub(super) bytes: u64,
    pub(super) tombstones: u64,
}

/// The tables of a tree.
#[derive(Debug, Clone, Copy)]
pub(super) struct Layout<'a> {
    pub(super) tables: &'a [TableFacts],
    /// The number of overlapping runs in level 0.
    pub(super) flushes: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Moves the newest row of each key in `first..=last` from the levels up to `level` into that level. It writes about
    /// `bytes`, including the other rows of the tables that it replaces.
    Merge { level: usize, first: Bytes, last: Bytes, bytes: u64 },
    /// Divides the table at this position, so that a smaller merge becomes possible.
    Split(usize),
    /// The next step does not fit.
    Postpone,
}

/// A merge of whole levels, which advances through the keys in steps.
#[derive(Debug, Clone)]
pub(super) struct Sweep {
    level: usize,
    /// The lowest key that remains.
    next: Bytes,
    /// Whether it also rewrites the tables of `level` that nothing overlaps.
    is_total: bool,
}

impl Sweep {
    pub(super) fn total() -> Sweep {
        Sweep { level: LAST_LEVEL, next: Bytes::new(), is_total: true }
    }

    /// Returns the next step that writes at most `budget` bytes, or `None` at the end.
    pub(super) fn step(&self, layout: Layout<'_>, budget: u64) -> Option<Step> {
        let moving = || {
            layout.tables.iter().filter(|it| (self.is_total || it.level < self.level) && it.last >= self.next)
        };
        let mut first = moving().map(|it| &it.first).min()?.max(&self.next);
        // Rows that are appended would otherwise leave a small table with each merge.
        let before = layout.tables.iter().filter(|it| it.level == self.level && it.last < *first);
        if let Some(small) = before.max_by_key(|it| &it.last)
            && self.next.is_empty()
            && small.bytes < TABLE_BYTES.0 / 4
        {
            first = &small.first;
        }
        Some(layout.fit(self.level, first, moving().map(|it| &it.last).max()?, budget))
    }

    /// Call this when a step is complete.
    pub(super) fn advance(&mut self, step: &Step) {
        if let Step::Merge { last, .. } = step {
            self.next = [&last[..], &[0]].concat().into();
        }
    }
}

/// The unfinished sweeps of a tree. A small one interrupts a large one, so that flushes need not wait for that.
#[derive(Debug, Default)]
pub(super) struct Sweeps(Vec<Sweep>);

impl Sweeps {
    /// Returns the next step that reduces the number of runs.
    pub(super) fn step(&mut self, layout: Layout<'_>, budget: u64) -> Option<Step> {
        loop {
            let mut bytes = [0; LEVELS];
            layout.tables.iter().for_each(|table| bytes[table.level] += table.bytes.max(1));
            let flushes = layout.flushes.saturating_sub(MERGE_RUNS * self.0.len());
            let free = &bytes[..self.0.last().map_or(LEVELS, |sweep| sweep.level)];
            let started = tiers::next_merge(Stack { flushes, bytes: free });
            self.0.extend(started.map(|level| Sweep { level, next: Bytes::new(), is_total: false }));
            match self.0.last()?.step(layout, budget) {
                None => self.0.pop(),
                step => return step,
            };
        }
    }

    /// Call this when a step is complete.
    pub(super) fn advance(&mut self, step: &Step) {
        if let Some(sweep) = self.0.last_mut() {
            sweep.advance(step);
        }
    }
}

impl Layout<'_> {
    pub(super) fn dead_bytes(self) -> u64 {
        self.tables.iter().flat_map(|table| &table.dead).map(|dead| dead.bytes).sum()
    }

    /// Returns a step in the range of keys that exceeds the goal's share of dead data by the most.
    pub(super) fn reclaim(self, goal: Goal, budget: u64) -> Option<Step> {
        let weigh = |dead: &Dead| dead.bytes + dead.tombstones * goal.tombstone_bytes;
        let dead = Sums::new(self.tables.iter().flat_map(|it| &it.dead).map(|it| (&it.key, weigh(it))));
        let begun = Sums::new(self.tables.iter().map(|it| (&it.first, it.bytes)));
        let ended = Sums::new(self.tables.iter().map(|it| (&it.last, it.bytes)));
        let excess =
            |dead: u64, bytes: u64| i128::from(dead) * 1000 - i128::from(bytes) * i128::from(goal.share);
        // The excess of a range is that up to its last key, less that below its first.
        let mut firsts = begun.keys().map(|key| (excess(dead.below(key), ended.below(key)), key)).peekable();
        let mut best_first = None;
        let ranges = ended.keys().filter_map(|last| {
            while let Some(first) = firsts.next_if(|(_, first)| *first <= last) {
                best_first = best_first.into_iter().chain([first]).min();
            }
            let (before, first) = best_first?;
            let is_enough = dead.up_to(last) - dead.below(first) >= goal.bytes;
            is_enough.then(|| (excess(dead.up_to(last), begun.up_to(last)) - before, first, last))
        });
        let (_, first, last) = ranges.max().filter(|(excess, ..)| *excess >= 0)?;
        // A step that ends before the first dead data would be repeated forever.
        let first_dead = dead.keys().find(|key| *key >= first)?;
        Some(match self.fit(LAST_LEVEL, first, last, budget) {
            Step::Merge { last: end, .. } if end < *first_dead => {
                self.fit(LAST_LEVEL, first_dead, last, budget)
            }
            step => step,
        })
    }

    /// Returns the merge of the largest part of `first..=limit` that starts at `first` and fits.
    fn fit(self, level: usize, first: &Bytes, limit: &Bytes, budget: u64) -> Step {
        let tables =
            || self.tables.iter().enumerate().filter(|(_, it)| it.level <= level && it.last >= *first);
        let begun = Sums::new(tables().map(|(_, it)| (&it.first, it.bytes)));
        let dropped =
            tables().flat_map(|(_, it)| &it.dead).filter(|it| level == LAST_LEVEL && it.key >= *first);
        let dropped = Sums::new(dropped.map(|it| (&it.key, it.bytes)));
        let written = |last: &Bytes| begun.up_to(last).saturating_sub(dropped.up_to(last));
        let ends = || tables().map(|(_, it)| &it.last).filter(|last| *last <= limit);
        let least = ends().min().unwrap_or(limit);
        let fits =
            |last: &&Bytes| written(last) <= budget && (begun.up_to(last) <= STEP_BYTES || *last == least);
        if let Some(last) = ends().filter(fits).max() {
            return Step::Merge { level, first: first.clone(), last: last.clone(), bytes: written(last) };
        }
        let splits = |it: &TableFacts| {
            it.first <= *least && it.rows > 1 && (MIN_SPLIT_BYTES..=budget).contains(&it.bytes)
        };
        let largest = tables().filter(|(_, it)| splits(it)).max_by_key(|(_, it)| it.bytes);
        largest.map_or(Step::Postpone, |(position, _)| Step::Split(position))
    }
}

/// Running totals of amounts in the order of their keys.
struct Sums<'a>(Vec<(&'a Bytes, u64)>);

impl<'a> Sums<'a> {
    fn new(amounts: impl Iterator<Item = (&'a Bytes, u64)>) -> Self {
        let mut sums: Vec<_> = amounts.filter(|(_, amount)| *amount > 0).collect();
        sums.sort_unstable();
        for at in 1..sums.len() {
            sums[at].1 += sums[at - 1].1;
        }
        Sums(sums)
    }

    fn keys(&self) -> impl Iterator<Item = &'a Bytes> {
        self.0.iter().map(|(key, _)| *key)
    }

    fn below(&self, key: &Bytes) -> u64 {
        self.0[..self.0.partition_point(|(other, _)| *other < key)].last().map_or(0, |(_, sum)| *sum)
    }

    fn up_to(&self, key: &Bytes) -> u64 {
        self.0[..self.0.partition_point(|(other, _)| *other <= key)].last().map_or(0, |(_, sum)| *sum)
    }
}
