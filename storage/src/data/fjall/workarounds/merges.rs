//! Runs the steps that the [policy](crate::data::fjall::policy) chooses. See [`versions`](super::versions) for the cause.
//!
//! Only the newest row of a key is kept, because a snapshot reads the tables of its own version (lsm-tree,
//! `get_version_for_snapshot` in `version/super_version.rs`).

use std::collections::BTreeMap;
use std::path::PathBuf;

use lsm_tree::merge::Merger;
use lsm_tree::{InternalValue, Table};

use super::table_writer::TableWriter;
use super::trees::Trees;
use super::versions::{Run, set_obsolete};
use crate::Result;
use crate::data::Keyspace;
use crate::data::fjall::policy::{self, LAST_LEVEL, Step};

type Row = lsm_tree::Result<InternalValue>;

/// The tables that a step has written. Dropping it without a [commit](Trees::commit) removes them.
pub(crate) struct Rewritten {
    keyspace: Keyspace,
    /// By id, the inputs, and the tables with those of their rows that stay in their run.
    replaced: BTreeMap<u64, (Table, Vec<Table>)>,
    merged: Option<Run>,
}

impl Rewritten {
    pub(crate) fn oldest_input(&self) -> Option<PathBuf> {
        self.replaced.values().next().map(|(input, _)| input.path.to_path_buf())
    }
}

impl Trees {
    /// Writes the output of a step that was chosen for `runs`. An error of `check` ends it.
    pub(crate) fn rewrite(
        &self,
        keyspace: Keyspace,
        runs: Vec<Run>,
        step: &Step,
        check: &dyn Fn() -> Result<()>,
    ) -> Result<Rewritten> {
        let tree = &self.keyspaces[keyspace.slot()];
        let writer =
            TableWriter { tree, level: 0, table_bytes: policy::table_bytes(tree.disk_space()), check };
        let mut rewritten = Rewritten { keyspace, replaced: BTreeMap::new(), merged: None };
        match step {
            Step::Postpone => {}
            Step::Split(position) => {
                let mut tables =
                    runs.iter().flat_map(|run| run.tables.iter().map(|table| (run.level, table)));
                if let Some((level, table)) = tables.nth(*position) {
                    let writer = TableWriter { level, table_bytes: table.metadata.file_size / 4, ..writer };
                    rewritten
                        .replaced
                        .insert(table.id(), (table.clone(), writer.write(newest(scan(table)))?));
                }
            }
            Step::Merge { level, first, last, .. } => {
                rewritten.merge(runs, (first, last), &TableWriter { level: *level, ..writer })?;
            }
        }
        Ok(rewritten)
    }

    /// Puts the output of a step in place of its inputs, unless one of them was dropped meanwhile. See
    /// [`Trees::arrange`] for the conditions and errors.
    pub(crate) fn commit(&self, Rewritten { keyspace, replaced, merged }: Rewritten) -> Result<()> {
        let mut runs = self.runs(keyspace);
        let present = runs.iter().flat_map(|run| &run.tables).filter(|it| replaced.contains_key(&it.id()));
        if present.count() < replaced.len() {
            return Ok(());
        }
        for run in &mut runs {
            let successors = |table: Table| {
                replaced.get(&table.id()).map_or_else(|| vec![table], |(_, rest)| rest.clone())
            };
            run.tables = run.tables.drain(..).flat_map(successors).collect();
        }
        if let Some(mut merged) = merged {
            let at = runs.partition_point(|run| run.level < merged.level);
            if runs.get(at).is_some_and(|run| run.level == merged.level) {
                merged.tables.extend(runs.remove(at).tables);
                merged.tables.sort_by(|a, b| a.metadata.key_range.min().cmp(b.metadata.key_range.min()));
            }
            runs.insert(at, merged);
        }
        self.arrange(keyspace, &runs)?;
        replaced.values().for_each(|(input, _)| set_obsolete(input, true));
        Ok(())
    }
}

impl Rewritten {
    fn merge(
        &mut self,
        mut runs: Vec<Run>,
        (first, last): (&[u8], &[u8]),
        writer: &TableWriter<'_>,
    ) -> Result<()> {
        runs.retain(|run| run.level <= writer.level);
        // Version 0.4 could leave several runs in a level.
        let has_one_run = runs.iter().filter(|run| run.level == writer.level).count() <= 1;
        let is_below = |row: &Row| row.as_ref().is_ok_and(|row| &*row.key.user_key < first);
        let is_above = |row: &Row| row.as_ref().is_ok_and(|row| &*row.key.user_key > last);
        let mut sources = Vec::new();
        for Run { level, mut tables } in runs {
            tables.retain(|it| {
                &**it.metadata.key_range.max() >= first && &**it.metadata.key_range.min() <= last
            });
            let is_whole = has_one_run && level == writer.level;
            for table in &tables {
                let (writer, mut rest) = (TableWriter { level, ..*writer }, Vec::new());
                if !is_whole && &**table.metadata.key_range.min() < first {
                    rest.extend(
                        writer.write(newest(scan(table)).take_while(|row| row.is_err() || is_below(row)))?,
                    );
                }
                if !is_whole && &**table.metadata.key_range.max() > last {
                    rest.extend(
                        writer.write(newest(scan(table)).filter(|row| row.is_err() || is_above(row)))?,
                    );
                }
                self.replaced.insert(table.id(), (table.clone(), rest));
            }
            let rows = tables.into_iter().flat_map(|table| scan(&table));
            sources.push(
                rows.filter(move |row| is_whole || !is_below(row))
                    .take_while(move |row| is_whole || !is_above(row)),
            );
        }
        let is_dropped =
            |row: &Row| writer.level == LAST_LEVEL && row.as_ref().is_ok_and(InternalValue::is_tombstone);
        let tables = writer.write(newest(Merger::new(sources)).filter(|row| !is_dropped(row)))?;
        self.merged = Some(Run { level: writer.level, tables });
        Ok(())
    }
}

/// Reads a table without the block cache.
fn scan(table: &Table) -> impl Iterator<Item = Row> + use<> {
    let (rows, error) = table.scan().map_or_else(|error| (None, Some(Err(error))), |rows| (Some(rows), None));
    error.into_iter().chain(rows.into_iter().flatten())
}

/// Keeps the first row of each key.
pub(super) fn newest(rows: impl Iterator<Item = Row>) -> impl Iterator<Item = Row> {
    let mut previous = None;
    rows.filter(move |row| {
        let Ok(InternalValue { key, .. }) = row else { return true };
        previous.replace(key.user_key.clone()).as_ref() != Some(&key.user_key)
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use fjall::{AbstractTree, Readable};
    use rand::{RngExt, SeedableRng};

    use super::super::tables::{self, Atomicity};
    use super::super::{fixture, samples};
    use super::*;
    use crate::Error;
    use crate::data::fjall::policy::{Layout, Sweeps};

    type Model = BTreeMap<Vec<u8>, Vec<u8>>;

    fn flush(trees: &Trees, model: &mut Model, dice: &mut impl RngExt) {
        let mut changes: [imbl::OrdMap<Bytes, Option<Bytes>>; 4] = Default::default();
        for _ in 0..dice.random_range(1..40) {
            let key = vec![dice.random()];
            let value = dice.random_bool(0.7).then(|| dice.random::<[u8; 32]>().to_vec());
            changes[0].insert(key.clone().into(), value.clone().map(Bytes::from));
            match value {
                Some(value) => model.insert(key, value),
                None => model.remove(&key),
            };
        }
        tables::add(trees, &changes, trees.next_sequence(), Atomicity::Undo).unwrap();
    }

    fn assert_holds(trees: &Trees, snapshot: &fjall::Snapshot, model: &Model) {
        let rows = snapshot.iter(&trees.keyspaces[0]).map(|row| row.into_inner().unwrap());
        assert_eq!(&rows.map(|(key, value)| (key.to_vec(), value.to_vec())).collect::<Model>(), model);
        for key in (0..=255).map(|key| vec![key]) {
            assert_eq!(
                snapshot.get(&trees.keyspaces[0], &key).unwrap().map(|it| it.to_vec()).as_ref(),
                model.get(&key)
            );
        }
    }

    fn merge(level: usize, first: u8, last: u8) -> Step {
        Step::Merge {
            level,
            first: vec![first.min(last)].into(),
            last: vec![first.max(last)].into(),
            bytes: 0,
        }
    }

    fn files(trees: &Trees) -> usize {
        trees.keyspaces[0].path().join("tables").read_dir().unwrap().count()
    }

    #[test]
    fn any_step_beside_a_flush_keeps_the_newest_rows_and_those_of_earlier_snapshots() {
        let (dir, mut model) = (tempfile::tempdir().unwrap(), Model::new());
        let mut dice = rand::rngs::StdRng::seed_from_u64(1);
        for is_stacked in [false, true, true] {
            let trees = fixture::open(dir.path());
            assert_holds(&trees, &trees.db.snapshot(), &model);
            if is_stacked {
                let runs = trees.runs(Keyspace::Data).into_iter().map(|run| Run { level: LAST_LEVEL, ..run });
                trees.arrange(Keyspace::Data, &runs.collect::<Vec<_>>()).unwrap();
            }
            for _ in 0..40 {
                let step = match dice.random_range(0..=LAST_LEVEL) {
                    0 => Step::Split(dice.random_range(0..4)),
                    level => merge(level, dice.random(), dice.random()),
                };
                let rewritten =
                    trees.rewrite(Keyspace::Data, trees.runs(Keyspace::Data), &step, &|| Ok(())).unwrap();
                let earlier = (trees.db.snapshot(), model.clone());
                flush(&trees, &mut model, &mut dice);
                trees.commit(rewritten).unwrap();
                assert_holds(&trees, &earlier.0, &earlier.1);
                assert_holds(&trees, &trees.db.snapshot(), &model);
                let version = trees.keyspaces[0].tree.current_version();
                assert!(is_stacked || version.iter_levels().skip(1).all(|level| level.run_count() <= 1));
            }
            trees.advance();
            trees.forget_versions();
            assert_eq!(files(&trees) as u64, trees.tables());
        }
    }

    #[test]
    fn a_step_that_meets_a_full_disk_leaves_no_output_and_is_repeated_later() {
        let (dir, mut model) = (tempfile::tempdir().unwrap(), Model::new());
        let (trees, mut dice) = (fixture::open(dir.path()), rand::rngs::StdRng::seed_from_u64(1));
        (0..8).for_each(|_| flush(&trees, &mut model, &mut dice));
        let run = |check: &dyn Fn() -> Result<()>| {
            trees.commit(trees.rewrite(
                Keyspace::Data,
                trees.runs(Keyspace::Data),
                &merge(6, 0, 128),
                check,
            )?)
        };
        let after_two =
            || if files(&trees) < 10 { Ok(()) } else { Err(Error::Full { path: PathBuf::new() }) };
        assert!(matches!((run(&after_two), files(&trees)), (Err(Error::Full { .. }), 8)));
        let pointer = trees.keyspaces[0].path().join("current.partial");
        std::os::unix::fs::symlink("/dev/full", &pointer).unwrap();
        assert!(matches!((run(&|| Ok(())), files(&trees)), (Err(Error::Full { .. }), 8)));
        std::fs::remove_file(pointer).unwrap();
        run(&|| Ok(())).unwrap();
        drop(trees);
        let trees = fixture::open(dir.path());
        assert_holds(&trees, &trees.db.snapshot(), &model);
    }

    #[test]
    fn tables_that_do_not_overlap_are_never_rewritten() {
        let dir = tempfile::tempdir().unwrap();
        let trees = fixture::open(dir.path());
        (0..16).for_each(|count| fixture::put_table(&trees, &format!("{count:02}")));
        let tables = samples::Samples::default().estimate(&trees.runs(Keyspace::Data));
        let layout = Layout { tables: &tables, flushes: trees.unmerged_runs() };
        assert_eq!((Sweeps::default().step(layout, u64::MAX), layout.dead_bytes()), (None, 0));
    }
}
