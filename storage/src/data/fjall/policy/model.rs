//! Runs the policy on a model of a tree and of its disk.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const MIB: u64 = 1 << 20;
const TOMBSTONE_BYTES: u64 = 32;

/// The size of each row; `None` is a tombstone.
type Rows = BTreeMap<u32, Option<u64>>;

#[derive(Default)]
struct Model {
    /// The tables with their levels, newest first.
    tables: Vec<(usize, Rows)>,
    expected: BTreeMap<u32, u64>,
    sweeps: Sweeps,
    disk: u64,
}

fn key(number: u32) -> Bytes {
    number.to_be_bytes().to_vec().into()
}

fn size(rows: &Rows) -> u64 {
    rows.values().map(|row| row.unwrap_or(TOMBSTONE_BYTES)).sum()
}

fn pieces(level: usize, rows: Rows, most: u64) -> Vec<(usize, Rows)> {
    let mut tables = Vec::<(usize, Rows)>::new();
    for (key, row) in rows {
        match tables.last_mut().filter(|(_, last)| size(last) + row.unwrap_or(0) <= most) {
            Some((_, last)) => drop(last.insert(key, row)),
            None => tables.push((level, [(key, row)].into())),
        }
    }
    tables
}

impl Model {
    fn stored(&self) -> u64 {
        self.tables.iter().map(|(_, rows)| size(rows)).sum()
    }

    fn spare(&self) -> u64 {
        let largest = self.tables.iter().map(|(_, rows)| size(rows)).max().unwrap_or(0);
        (self.disk - self.stored()).saturating_sub(reserve(self.stored(), largest) + 16 * MIB)
    }

    fn facts(&self) -> Vec<TableFacts> {
        let mut seen = std::collections::HashSet::new();
        let describe = |(level, rows): &(usize, Rows)| {
            let dead = rows.iter().filter(|(number, row)| !seen.insert(**number) || row.is_none());
            let dead = dead.map(|(number, row)| Dead {
                key: key(*number),
                bytes: row.unwrap_or(TOMBSTONE_BYTES),
                tombstones: row.is_none().into(),
            });
            let [first, last] = [rows.keys().next(), rows.keys().next_back()].map(|it| key(*it.unwrap()));
            TableFacts {
                level: *level,
                first,
                last,
                bytes: size(rows),
                rows: rows.len() as u64,
                dead: dead.collect(),
            }
        };
        self.tables.iter().map(describe).collect()
    }

    fn flush(&mut self, rows: Rows, table_bytes: u64) {
        for (key, row) in &rows {
            match row {
                Some(bytes) => self.expected.insert(*key, *bytes),
                None => self.expected.remove(key),
            };
        }
        self.tables.splice(0..0, pieces(0, rows, table_bytes));
        assert!((0..10_000).any(|_| !self.step()), "the maintenance never ends");
        let rows: Rows = self.tables.iter().rev().flat_map(|(_, rows)| rows.clone()).collect();
        assert!(rows.into_iter().filter_map(|(key, row)| Some((key, row?))).eq(self.expected.clone()));
    }

    fn step(&mut self) -> bool {
        let tables = self.facts();
        let flushed = || tables.iter().filter(|it| it.level == 0);
        let depth = |key: &Bytes| flushed().filter(|it| it.first <= *key && *key <= it.last).count();
        let layout =
            Layout { tables: &tables, flushes: flushed().map(|it| depth(&it.first)).max().unwrap_or(0) };
        let space = NodeSpace { spare: self.spare(), stored: self.stored(), dead: layout.dead_bytes() };
        let budget = self.disk - space.stored;
        let swept = self.sweeps.step(layout, budget).inspect(|step| self.sweeps.advance(step));
        match swept.or_else(|| layout.reclaim(Goal::new(space, false), budget)) {
            None => return false,
            Some(Step::Postpone) => panic!("the reserve is too small for any step"),
            Some(Step::Split(at)) => {
                let (level, rows) = self.tables[at].clone();
                self.tables.splice(at..=at, pieces(level, rows, tables[at].bytes / 4));
            }
            Some(Step::Merge { level, first, last, .. }) => {
                assert!(self.merge(&tables, level, &first, &last) <= budget)
            }
        }
        true
    }

    /// Returns the bytes written.
    fn merge(&mut self, facts: &[TableFacts], target: usize, first: &Bytes, last: &Bytes) -> u64 {
        let most = table_bytes(self.stored());
        let (mut merged, mut written) = (Rows::new(), 0);
        for ((level, rows), facts) in std::mem::take(&mut self.tables).into_iter().zip(facts) {
            if level > target || facts.last < *first || facts.first > *last {
                self.tables.push((level, rows));
                continue;
            }
            let mut rests = [Rows::new(), Rows::new()];
            for (number, row) in rows {
                match key(number) {
                    key if level < target && key < *first => &mut rests[0],
                    key if level < target && key > *last => &mut rests[1],
                    _ => &mut merged,
                }
                .entry(number)
                .or_insert(row);
            }
            written += rests.iter().map(size).sum::<u64>();
            self.tables.extend(rests.into_iter().flat_map(|rest| pieces(level, rest, most)));
        }
        merged.retain(|_, row| row.is_some() || target < LAST_LEVEL);
        written += size(&merged);
        self.tables.extend(pieces(target, merged, most));
        self.tables.sort_by_key(|(level, _)| *level);
        written
    }
}

#[test]
fn a_full_disk_recovers_after_any_tenth_of_its_data_is_deleted() {
    for seed in 0..24 {
        let mut dice = StdRng::seed_from_u64(seed);
        let mut model = Model { disk: dice.random_range(300..900) * MIB, ..Model::default() };
        // Earlier versions wrote larger tables.
        let table_bytes = if seed % 4 == 0 { 64 * MIB } else { TABLE_BYTES.0 };
        for round in 0..3 {
            while model.spare() > 0 {
                let rows = (0..dice.random_range(1..32)).map(|_| {
                    let bytes =
                        if dice.random_bool(0.3) { 2_000 } else { dice.random_range(MIB / 4..MIB / 2) };
                    (dice.random_range(0..10_000), Some(bytes))
                });
                model.flush(rows.collect(), table_bytes);
            }
            let mut rows = Vec::from_iter(model.expected.clone());
            match (seed + round) % 3 {
                0 => rows.sort_by_cached_key(|_| dice.random::<u32>()),
                1 => rows.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes)),
                _ => {}
            }
            let mut left = model.expected.values().sum::<u64>() / 10;
            let deleted = rows
                .into_iter()
                .take_while(|(_, bytes)| left.checked_sub(*bytes).map(|it| left = it).is_some());
            model.flush(deleted.map(|(key, _)| (key, None)).collect(), table_bytes);
            assert!(model.spare() > 0, "seed {seed}, round {round}");
        }
    }
}
