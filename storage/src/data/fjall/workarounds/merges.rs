//! Runs the merges that [`tiers`] chooses.
//!
//! Cause: fjall's leveled strategy has fixed level sizes, and a strategy of our own cannot name the private types of
//! its signature (lsm-tree, `compaction/mod.rs`). Two hidden strategies suffice: `MoveDown` stacks the runs of a level
//! onto another level, and `PullDown` merges two levels. `MoveDown` keeps overlapping runs apart only if the other
//! level is not empty (`with_moved` in `version/mod.rs`). The leveled strategy of versions before 0.4 assumes one run
//! in each level below 0, so until they are excluded each step is a merge.

use std::sync::{Arc, Mutex, RwLock};

use fjall::AbstractTree;
use lsm_tree::compaction::{CompactionStrategy, MoveDown, PullDown};

use crate::data::fjall::tiers::{self, LEVELS, Stack};
use crate::unpoisoned::Unpoisoned;

/// What the merges of one tree may do.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules {
    /// See [`Stack::max_bytes`].
    pub(crate) max_bytes: u64,
    /// Whether a level below 0 may hold several runs for a moment.
    pub(crate) may_stack: bool,
}

/// The running merges of one tree. A second merge uses the levels above the first, so that flushes need not wait for
/// a large one.
#[derive(Debug, Default)]
pub(crate) struct Merges {
    /// Held for reading by these merges, and for writing by everything else that removes tables.
    pub(super) tables: RwLock<()>,
    /// The highest level of each running merge.
    tops: Mutex<Vec<usize>>,
}

impl Merges {
    /// Runs the next merge, if one is due. Returns whether the tree has changed.
    pub(super) fn run(
        &self,
        keyspace: &fjall::Keyspace,
        rules: Rules,
        watermark: u64,
    ) -> lsm_tree::Result<bool> {
        let (_tables, tree) = (self.tables.read().unpoisoned(), &keyspace.tree);
        let mut tops = self.tops.lock().unpoisoned();
        let version = tree.current_version();
        let free = version.iter_levels().take(tops.iter().copied().min().unwrap_or(LEVELS));
        let bytes: Vec<u64> = free.map(|level| level.size().max(level.table_count() as u64)).collect();
        let stack = Stack { flushes: version.l0().run_count(), bytes: &bytes, max_bytes: rules.max_bytes };
        let Some(target) = tiers::next_merge(stack) else { return Ok(false) };
        let before = version.id();
        drop(version);
        let mut levels: Vec<usize> = (0..target).filter(|level| bytes[*level] > 0).chain([target]).collect();
        let run = |strategy: Arc<dyn CompactionStrategy>| tree.compact(strategy, watermark);
        while let (true, &[from, to, _, ..]) = (rules.may_stack, &levels[..]) {
            run(Arc::new(MoveDown(from as u8, to as u8)))?;
            levels.remove(0);
        }
        let top = levels[0];
        tops.push(top);
        drop(tops);
        let merged =
            levels.windows(2).try_for_each(|pair| run(Arc::new(PullDown(pair[0] as u8, pair[1] as u8))));
        self.tops.lock().unpoisoned().retain(|running| *running != top);
        merged.map(|()| tree.current_version().id() != before)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Barrier;

    use bytes::Bytes;
    use fjall::Readable;
    use fjall::compaction::filter::{
        CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor,
    };
    use rand::{Rng, SeedableRng};

    use super::super::fixture;
    use super::super::tables::{self, Atomicity};
    use super::super::trees::Trees;
    use super::*;

    /// The newest value of each key, or `None` after a delete.
    type Model = BTreeMap<Bytes, Option<Bytes>>;

    /// Adds a table with random puts and deletes.
    fn flush(trees: &Trees, model: &mut Model, dice: &mut impl Rng) {
        let mut changes: [imbl::OrdMap<_, _>; 4] = Default::default();
        for _ in 0..40 {
            let key = Bytes::from(dice.random_range(0..4000_u32).to_be_bytes().to_vec());
            let value = Bytes::from_iter((0..200).map(|_| dice.random::<u8>()));
            let value = dice.random_bool(0.9).then_some(value);
            changes[0].insert(key.clone(), value.clone());
            model.insert(key, value);
        }
        tables::add(trees, &changes, trees.next_sequence(), Atomicity::Undo).unwrap();
    }

    fn assert_holds(trees: &Trees, model: &Model) {
        for (key, value) in model {
            let found = trees.db.snapshot().get(&trees.keyspaces[0], key).unwrap();
            assert_eq!(found.as_deref(), value.as_deref());
        }
    }

    /// Holds the next merge at its first row, between two waits for the barrier.
    #[derive(Clone, Default)]
    struct Gate(Arc<Mutex<Option<Arc<Barrier>>>>);

    impl Factory for Gate {
        fn name(&self) -> &str {
            "gate"
        }

        fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
            Box::new(self.clone())
        }
    }

    impl CompactionFilter for Gate {
        fn filter_item(&mut self, _: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
            let barrier = self.0.lock().unwrap().take();
            if let Some(barrier) = barrier {
                barrier.wait();
                barrier.wait();
            }
            Ok(Default::default())
        }
    }

    #[test]
    fn merges_above_a_running_merge_keep_the_newest_row_of_each_key() {
        fixture::without_blocking(|| {
            let dir = tempfile::tempdir().unwrap();
            let gate = Gate::default();
            let filters: Arc<dyn Factory> = Arc::new(gate.clone());
            let builder = fixture::builder(dir.path())
                .with_compaction_filter_factories(Arc::new(move |_| Some(filters.clone())));
            let trees = fixture::trees(dir.path(), builder.open().unwrap());
            let mut dice = rand::rngs::StdRng::seed_from_u64(1);
            let mut model = Model::new();
            let merge = || trees.merge_all(|| Rules { max_bytes: u64::MAX, may_stack: true }).unwrap();
            let mut overtaking_merges = 0;
            for round in 0..20 {
                (0..tiers::MERGE_RUNS).for_each(|_| flush(&trees, &mut model, &mut dice));
                let barrier = Arc::new(Barrier::new(2));
                *gate.0.lock().unwrap() = Some(barrier.clone());
                std::thread::scope(|scope| {
                    scope.spawn(merge);
                    barrier.wait();
                    // While the held merge leaves level 0 free, the stack above it fills up and is merged again.
                    for _ in 0..if trees.keyspaces[0].tree.l0_run_count() == 0 { 6 } else { round % 2 } {
                        (0..tiers::MERGE_RUNS).for_each(|_| flush(&trees, &mut model, &mut dice));
                        merge();
                        overtaking_merges += usize::from(trees.keyspaces[0].tree.l0_run_count() == 0);
                    }
                    barrier.wait();
                });
                assert_holds(&trees, &model);
                let version = trees.keyspaces[0].tree.current_version();
                assert!(version.iter_levels().skip(1).all(|level| level.run_count() <= 1));
            }
            assert!(overtaking_merges >= 6, "{overtaking_merges}");
            drop(trees);
            assert_holds(&fixture::open(dir.path()), &model);
        });
    }

    #[test]
    fn merges_keep_the_newest_row_of_each_key_and_leave_one_run_in_each_level() {
        for may_stack in [true, false] {
            let (dir, mut dice) = (tempfile::tempdir().unwrap(), rand::rngs::StdRng::seed_from_u64(1));
            let (trees, mut model) = (fixture::open(dir.path()), BTreeMap::new());
            let mut deepest_stack = 0;
            for _ in 0..tiers::MERGE_RUNS * 8 {
                flush(&trees, &mut model, &mut dice);
                trees.merge_all(|| Rules { max_bytes: u64::MAX, may_stack }).unwrap();
                let version = trees.keyspaces[0].tree.current_version();
                assert!(version.l0().run_count() < tiers::MERGE_RUNS);
                assert!(version.iter_levels().skip(1).all(|level| level.run_count() <= 1));
                deepest_stack =
                    deepest_stack.max(version.iter_levels().skip(1).filter(|it| !it.is_empty()).count());
            }
            assert_eq!(deepest_stack, LEVELS - 1);
            drop(trees);
            assert_holds(&fixture::open(dir.path()), &model);
        }
    }

    #[test]
    fn a_merge_that_ends_after_stacking_its_runs_loses_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let trees = fixture::open(dir.path());
        let keyspace = &trees.keyspaces[0];
        for value in ["1", "2", "3"] {
            keyspace.insert("key", value).unwrap();
            trees.flush_memtables().unwrap();
            if value == "1" {
                keyspace.tree.compact(Arc::new(PullDown(0, 5)), 0).unwrap();
            }
        }
        keyspace.tree.compact(Arc::new(MoveDown(0, 5)), 0).unwrap();
        drop(trees);
        let trees = fixture::open(dir.path());
        assert_eq!(trees.keyspaces[0].tree.current_version().level(5).unwrap().run_count(), 3);
        assert_eq!(&*trees.keyspaces[0].get("key").unwrap().unwrap(), b"3");
    }
}
