//! Combined rows reduce the number of rows and change nothing else.

use std::sync::Arc;

use bytes::Bytes;
use odgm_shard_state::state::{
    Change, Command, Input, ObjectTable, ObjectView, Operation, Position, Retain, Selection, Settings, Upkeep,
};
use odgm_storage::data::{ApplicationDataStorage, Direction, Durability, Keyspace, WriteBatch};
use proptest::prelude::*;

use super::model::{any_commands, inputs, rows};
use super::{Fixture, NOW, SECOND, delete, key, put, storage};

const COMBINE: Operation = Operation::Upkeep(Upkeep::CombineRows);

/// Returns the same commands with each [`COMBINE`] replaced by a no-op.
pub(super) fn with_separate_rows(commands: &[(Command, i64)]) -> Vec<(Command, i64)> {
    let mut commands = commands.to_vec();
    for (command, _) in commands.iter_mut().filter(|(command, _)| command.operation == COMBINE) {
        command.operation = Operation::Upkeep(Upkeep::IndexStep);
    }
    commands
}

/// Groups the commands into log entries of `each` commands.
fn entries(commands: &[(Command, i64)], each: usize) -> Vec<(Position, Input)> {
    let mut entries = inputs(commands).into_iter().step_by(each).collect::<Vec<_>>();
    for ((_, input), commands) in entries.iter_mut().zip(commands.chunks(each)) {
        let Input::Batch(batch) = input else { unreachable!() };
        batch.commands = commands.iter().map(|(command, _)| command.clone()).collect();
    }
    entries
}

fn changes(view: &ObjectView, from: u64, to: u64, direction: Direction) -> Vec<Change> {
    view.changes(from, to, direction).map(Result::unwrap).collect()
}

/// Returns everything that a view exposes.
fn told(view: &ObjectView) -> impl PartialEq + std::fmt::Debug + use<> {
    let all = Selection::all();
    let keys = ["a", "a/e", "ab", "c", "c/z"].map(key);
    let lists =
        keys.iter().map(Some).chain([None]).map(|after| view.list(&all, after).map(Result::unwrap).collect());
    let lists: Vec<Vec<_>> = lists.collect();
    (keys.map(|key| view.get(&key).unwrap()), lists, view.history().unwrap(), view.held())
}

proptest! {
    #[test]
    fn a_table_with_combined_rows_behaves_like_one_with_separate_rows(
        commands in any_commands(),
        each in 1..12_usize,
        reopen in 1..9_u64,
        (skipped, taken) in (0..6_u64, 0..9_u64),
    ) {
        let store = storage();
        let mut combined = ObjectTable::open(store.clone()).unwrap();
        let mut separate = ObjectTable::open(storage()).unwrap();
        for (entry, twin) in entries(&commands, each).into_iter().zip(entries(&with_separate_rows(&commands), each)) {
            if entry.0.index % reopen == 0 {
                combined = ObjectTable::open(store.clone()).unwrap();
            }
            prop_assert_eq!(combined.apply(vec![entry]).unwrap(), separate.apply(vec![twin]).unwrap());
            let (view, twin) = (combined.view(), separate.view());
            prop_assert_eq!(told(&view), told(&twin));
            let from = view.history().unwrap().oldest + skipped;
            let mut expected = changes(&twin, from, u64::MAX, Direction::Forward);
            expected.truncate(taken as usize);
            prop_assert_eq!(&changes(&view, from, from + taken - 1, Direction::Forward), &expected);
            expected.reverse();
            prop_assert_eq!(changes(&view, from, from + taken - 1, Direction::Backward), expected);
        }
        let at_once = storage();
        ObjectTable::open(at_once.clone()).unwrap().apply(entries(&commands, each)).unwrap();
        prop_assert_eq!(rows(&at_once), rows(&store));
    }
}

fn combining() -> (Fixture, Arc<dyn ApplicationDataStorage>) {
    let store = storage();
    let mut it = Fixture { table: ObjectTable::open(store.clone()).unwrap(), index: 0, time: NOW };
    it.run(COMBINE);
    (it, store)
}

fn puts(count: usize) -> Vec<Command> {
    let command = |n| Command { rid: Some(format!("r{n}").into()), operation: put(&format!("o{n}"), "v") };
    (0..count).map(command).collect()
}

/// Returns the number of rows in `Data`, `Index` and `History`.
fn counted(store: &Arc<dyn ApplicationDataStorage>) -> Vec<usize> {
    rows(store).iter().map(Vec::len).take(3).collect()
}

#[test]
fn a_put_uses_one_row_and_a_log_entry_two_that_are_removed_with_their_last_record() {
    for reopens in [false, true] {
        let (mut it, store) = combining();
        it.apply(puts(30));
        assert_eq!(counted(&store), [30, 1, 1]);
        if reopens {
            it.table = ObjectTable::open(store.clone()).unwrap();
        }
        it.time += 61 * SECOND;
        let history = Some(Retain { age_ms: 1, ..Retain::default() });
        for _ in 0..15 {
            assert_eq!(counted(&store), [30, 1, 1]);
            it.run(Operation::Upkeep(Upkeep::Configure(Settings { history, indexes: vec![] })));
        }
        assert_eq!(counted(&store), [30, 0, 0]);
    }
}

#[test]
fn a_value_has_its_own_row_while_it_is_large_or_its_object_has_entries() {
    let (mut it, store) = combining();
    let large = "v".repeat(3_000);
    for (operation, rows, text) in [
        (put("a", "small"), 1, Some("small")),
        (put("a/e", "entry"), 3, Some("small")),
        (delete("a/e"), 1, Some("small")),
        (put("a", &large), 2, Some(&large)),
        (put("a", "small"), 1, Some("small")),
        (delete("a"), 0, None),
    ] {
        it.run(operation);
        assert_eq!((counted(&store)[0], it.text("a").as_deref()), (rows, text));
    }
}

#[test]
fn combined_rows_contain_the_records_of_separate_rows_in_the_documented_format() {
    let ((mut it, store), twin) = (combining(), storage());
    it.apply(puts(2));
    Fixture { table: ObjectTable::open(twin.clone()).unwrap(), index: 1, time: NOW }.apply(puts(2));
    let (combined, separate) = (rows(&store), rows(&twin));
    let (head, value) = (&separate[0][0], &separate[0][1]);
    assert_eq!(combined[0][0], (head.0.clone(), [&[3], &head.1[1..], &value.1].concat().into()));
    for sequence in [1, 2] {
        let [(_, first), (last_key, last)] = &separate[sequence][..] else { panic!("not two rows") };
        let row = [&[3, first.len() as u8, 0], &first[..], &[last.len() as u8, 0], last].concat();
        assert_eq!(combined[sequence], [(last_key.clone(), row.into())]);
    }
    assert_eq!(combined[3][0].1, [&[3], &separate[3][0].1[1..]].concat(), "the counters");
}

#[test]
fn a_damaged_combined_row_is_an_error() {
    for row in [&[3][..], &[3, 9], &[3, 9, 0, 2], &[3, 0, 0, 0, 0, 0, 0]] {
        let (it, store) = combining();
        let mut batch = WriteBatch::default();
        batch.put(Keyspace::History, Bytes::copy_from_slice(&1_u64.to_be_bytes()), row);
        batch.put(Keyspace::Data, &b"a\0\0"[..], row);
        store.write(batch, Durability::Now).unwrap();
        let view = it.table.view();
        let change = view.changes(1, 1, Direction::Forward).next().unwrap();
        for error in [change.unwrap_err(), view.get(&key("a")).unwrap_err()] {
            assert!(error.to_string().contains("damaged"), "{error}");
        }
    }
}
