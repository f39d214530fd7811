//! Earlier states, previous values and undo, against a model that keeps a copy of every state.

mod model;

use std::ops::Bound::Unbounded;
use std::sync::Arc;

use odgm_shard_protocol::model::PastRule;
use odgm_shard_state::state::past::{Past, WINDOW_ROWS};
use odgm_shard_state::state::{ObjectTable, Operation, Retain, Settings, Upkeep};
use odgm_storage::data::{ApplicationDataStorage, Direction, Keyspace};

use super::{Fixture, NOW, SECOND, delete, key, put, storage, upgrade};

const KEEP: PastRule = PastRule { lineage: 0, copies: true };

fn keep(rule: PastRule) -> Operation {
    Operation::Upkeep(Upkeep::KeepPast(rule))
}

fn retain(retain: Retain) -> Operation {
    Operation::Upkeep(Upkeep::Configure(Settings { history: Some(retain), indexes: Vec::new() }))
}

fn fixture(first: impl IntoIterator<Item = Operation>) -> (Fixture, Arc<dyn ApplicationDataStorage>) {
    let store = storage();
    let mut fixture = Fixture { table: ObjectTable::open(store.clone()).unwrap(), index: 0, time: NOW };
    for operation in [upgrade(false)].into_iter().chain(first) {
        fixture.run(operation);
    }
    (fixture, store)
}

fn history_bytes(store: &dyn ApplicationDataStorage) -> usize {
    store
        .view()
        .scan(Keyspace::History, Unbounded, Unbounded, Direction::Forward)
        .map(|row| row.unwrap().1.len())
        .sum()
}

/// Returns the size of a value at a time, or `None` if that state is not retained.
fn size_at(fixture: &Fixture, path: &str, time: u64) -> Option<usize> {
    let present = Some(fixture.table.view()).filter(|view| view.earliest().unwrap() <= time)?;
    let past = Past::new(Arc::new(present), time, &[], WINDOW_ROWS).unwrap();
    Some(past.view().get(&key(path)).unwrap().unwrap().value.payload.len())
}

#[test]
fn busy_keys_are_not_stored_twice() {
    let [without, with] = [None, Some(keep(KEEP))].map(|first| {
        let (mut fixture, store) = fixture(first);
        for number in 0..1000 {
            fixture.run(put(&format!("k{}", number % 100), &"x".repeat(1000)));
        }
        history_bytes(&*store)
    });
    assert!(with > without && with < without + 16 * 1000, "{without} {with}");
}

#[test]
fn an_old_value_lasts_as_long_as_its_delete_and_no_longer() {
    let (mut fixture, store) = fixture([keep(KEEP), put("a", "old")]);
    fixture.pass(3 * 86_400);
    assert_eq!(history_bytes(&*store), 0);
    fixture.run(delete("a"));
    fixture.pass(86_399);
    assert_eq!(size_at(&fixture, "a", NOW + SECOND), Some(3));
    fixture.pass(2);
    assert_eq!((size_at(&fixture, "a", NOW + SECOND), history_bytes(&*store)), (None, 0));
}

#[test]
fn on_a_full_disk_the_history_frees_its_space_and_a_delete_adds_no_value() {
    let (mut fixture, store) = fixture([keep(KEEP)]);
    for number in 0..300 {
        fixture.run(put(&format!("k{}", number % 100), &"x".repeat(1000)));
    }
    fixture.pass(2);
    fixture.run(delete("k0"));
    let before = fixture.time;
    assert_eq!(size_at(&fixture, "k0", before), Some(1000));
    fixture.run(retain(Retain { bytes: 8000, ..Retain::default() }));
    fixture.run(keep(PastRule { copies: false, ..KEEP }));
    fixture.run(Operation::Upkeep(Upkeep::Sweep));
    fixture.run(delete("k1"));
    assert!(history_bytes(&*store) < 200);
    assert_eq!(size_at(&fixture, "k0", before), None);
}

#[test]
fn the_states_before_an_upgrade_or_a_restore_are_refused() {
    let (mut fixture, _) = fixture([put("a", "1")]);
    fixture.pass(10);
    fixture.run(put("a", "22"));
    fixture.pass(10);
    fixture.run(keep(KEEP));
    fixture.run(put("a", "333"));
    let sizes =
        |fixture: &Fixture| [5, 15, 25, 35].map(|seconds| size_at(fixture, "a", NOW + seconds * SECOND));
    assert_eq!(sizes(&fixture), [None, Some(2), Some(3), Some(3)]);
    fixture.pass(10);
    fixture.run(keep(PastRule { lineage: 7, ..KEEP }));
    assert_eq!(sizes(&fixture), [None, None, None, Some(3)]);
}

#[test]
fn a_step_of_the_clock_does_not_age_the_history() {
    let (mut fixture, _) =
        fixture([keep(KEEP), retain(Retain { age_ms: 60_000, ..Retain::default() }), put("a", "1")]);
    fixture.pass(10);
    fixture.run(delete("a"));
    fixture.step_clock();
    fixture.pass(59);
    assert_eq!(size_at(&fixture, "a", NOW + SECOND), Some(1));
    assert!(fixture.table.view().history().unwrap().sweep_unix_ms > Some(fixture.time / SECOND * 1000));
    fixture.pass(2);
    assert_eq!(size_at(&fixture, "a", NOW + SECOND), None);
}

#[test]
fn the_counters_keep_the_format_that_version_0_3_imports() {
    let (_, store) = fixture([keep(KEEP), put("a", "1"), put("a", "2")]);
    assert_eq!(store.view().get(Keyspace::Meta, b"counters").unwrap().unwrap()[0], 6);
}

#[test]
fn a_held_state_lasts_for_three_times_the_limits_unless_the_disk_is_full() {
    let limits = [Retain { bytes: 104_000, ..Retain::default() }, Retain { count: 100, ..Retain::default() }];
    for (limit, copies) in limits.into_iter().flat_map(|limit| [(limit, true), (limit, false)]) {
        let (mut fixture, store) = fixture([keep(KEEP), retain(limit), put("a", "old")]);
        fixture.pass(2);
        fixture.run(delete("a"));
        let hold = fixture.table.view().hold(NOW + SECOND).unwrap().unwrap();
        fixture.run(Operation::Upkeep(hold));
        assert_eq!(fixture.table.view().hold(NOW + SECOND).unwrap(), None);
        fixture.run(keep(PastRule { copies, ..KEEP }));
        for number in 0..500 {
            fixture.run(put(&format!("k{number}"), &"x".repeat(1000)));
            if number == 280 {
                assert_eq!(size_at(&fixture, "a", NOW + SECOND), copies.then_some(3));
            }
        }
        assert_eq!(size_at(&fixture, "a", NOW + SECOND), None);
        assert!(history_bytes(&*store) < 110_000);
    }
}

#[test]
fn the_data_layer_is_shown_the_payloads_of_a_value_and_of_its_change() {
    let (old, new) = ("o".repeat(20_000), "n".repeat(30_000));
    let (mut fixture, store) = fixture([keep(KEEP), put("a", &old)]);
    fixture.pass(3 * 86_400);
    fixture.run(put("a", &new));
    for (keyspace, expected) in [(Keyspace::Data, ["", &new]), (Keyspace::History, [&old, &new])] {
        let (_, row) =
            store.view().scan(keyspace, Unbounded, Unbounded, Direction::Backward).next().unwrap().unwrap();
        let found =
            odgm_shard_state::state::payloads(keyspace, &row).into_iter().map(|range| row.slice(range));
        assert!(found.eq(expected), "{keyspace:?}");
    }
}
