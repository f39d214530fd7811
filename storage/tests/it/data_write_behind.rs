//! A store that bypasses its journal writes each row once.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included};
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use odgm_storage::data::suite::rows;
use odgm_storage::data::{ApplicationDataStorage, Direction, Durability, Keyspace, WriteBatch};
use proptest::prelude::*;

use crate::data::{engine, write_behind};

fn key(number: u64) -> Bytes {
    number.to_be_bytes().to_vec().into()
}

fn write(store: &dyn ApplicationDataStorage, keyspace: Keyspace, deletes: Range<u64>, puts: Range<u64>) {
    let mut batch = WriteBatch::default();
    deletes.for_each(|number| batch.delete(keyspace, key(number)));
    puts.for_each(|number| batch.put(keyspace, key(number), vec![7; 1000]));
    store.write(batch, Durability::Later).unwrap();
}

fn keys(store: &dyn ApplicationDataStorage, keyspace: Keyspace) -> Vec<Bytes> {
    rows(&*store.view(), keyspace).into_iter().map(|(key, _)| key).collect()
}

fn tables(dir: &Path, keyspace: Keyspace) -> BTreeSet<PathBuf> {
    let tables = dir.join(format!("1/keyspaces/{}/tables", keyspace as u8));
    tables.read_dir().unwrap().map(|entry| entry.unwrap().path()).collect()
}

#[test]
fn a_key_that_changes_often_reaches_the_disk_once_per_flush() {
    let dir = tempfile::tempdir().unwrap();
    let store = write_behind(dir.path());
    let empty = store.stored_bytes().unwrap();
    (0..10_000).for_each(|_| write(&*store, Keyspace::Data, 0..0, 0..1));
    assert_eq!(store.stored_bytes().unwrap(), empty);
    assert!(store.statistics().unflushed_bytes < 2000);
    store.flush().unwrap();
    assert_eq!((store.statistics().rows[0], tables(dir.path(), Keyspace::Data).len()), (1, 1));
}

#[test]
fn a_growing_store_keeps_to_the_budget_and_is_never_reopened() {
    let dir = tempfile::tempdir().unwrap();
    let store = write_behind(dir.path());
    for first in (0..30_000).step_by(100) {
        write(&*store, Keyspace::Data, 0..0, first..first + 100);
        assert!(store.statistics().unflushed_bytes <= 8 << 20);
    }
    drop(store);
    assert_eq!(std::fs::metadata(dir.path().join("1/0.jnl")).unwrap().len(), 0);
    assert_eq!(keys(&*write_behind(dir.path()), Keyspace::Data).len(), 30_000);
}

#[test]
fn tables_of_the_history_are_dropped_whole_and_never_rewritten() {
    let dir = tempfile::tempdir().unwrap();
    let store = write_behind(dir.path());
    let (mut start, mut seen) = (0, BTreeSet::new());
    for end in (100..=2000_u64).step_by(100) {
        let deleted = std::mem::replace(&mut start, end.saturating_sub(250))..start;
        write(&*store, Keyspace::History, deleted, end - 100..end);
        store.flush().unwrap();
        assert_eq!(keys(&*store, Keyspace::History), Vec::from_iter((start..end).map(key)));
        assert!(store.statistics().tables <= 4, "three tables of rows, and one of deletes");
        seen.extend(tables(dir.path(), Keyspace::History));
    }
    assert_eq!(seen.len(), 20 + 18);
    write(&*store, Keyspace::History, start..2000, 0..0);
    drop(store);
    assert_eq!(tables(dir.path(), Keyspace::History), BTreeSet::new());
}

#[test]
fn a_row_of_the_journal_does_not_return_after_its_tombstone_is_merged_away() {
    let dir = tempfile::tempdir().unwrap();
    write(&*engine().open(dir.path()).unwrap(), Keyspace::Data, 0..0, 0..10);
    let store = write_behind(dir.path());
    write(&*store, Keyspace::Data, 0..10, 0..0);
    store.compact().unwrap();
    assert_eq!(store.statistics().tables, 0);
    drop(store);
    assert!(keys(&*write_behind(dir.path()), Keyspace::Data).is_empty());
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(8) })]

    #[test]
    fn any_ranges_of_rows_survive_flushes_and_changes_of_the_mode(
        steps in prop::collection::vec((0..400_u64, 0..400_u64, 0..200_u64, 0..8_u8), 1..24),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let (mut store, mut model) = (write_behind(dir.path()), BTreeMap::new());
        for (deleted, first, count, then) in steps {
            let deletes = deleted.saturating_sub(200)..deleted;
            write(&*store, Keyspace::History, deletes.clone(), first..first + count);
            model.retain(|number, _| !deletes.contains(number));
            model.extend((first..first + count).map(|number| (number, key(number))));
            match then {
                0..4 => store.flush().unwrap(),
                4 | 5 => {
                    drop(store);
                    store = if then == 4 { write_behind(dir.path()) } else { engine().open(dir.path()).unwrap() };
                }
                _ => store.write_behind(),
            }
            assert_eq!(keys(&*store, Keyspace::History), Vec::from_iter(model.values().cloned()));
            let view = store.view();
            let backward = view.scan(Keyspace::History, Included(key(count)), Excluded(key(count + first)), Direction::Backward);
            assert!(backward.map(|row| row.unwrap().0).eq(model.range(count..count + first).rev().map(|(_, key)| key.clone())));
        }
    }
}
