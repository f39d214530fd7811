//! Objects that are too large to be deleted by one command.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::Unbounded;
use std::sync::Arc;

use bytes::Bytes;
use odgm_shard_protocol::object::{EntryName, ObjectKey, Value};
use odgm_shard_state::state::{
    Change, ChangeKind, Command, Condition, Due, IndexQuery, IndexSource, IndexSpec, Input, ObjectTable,
    ObjectView, Operation, Outcome, Position, Selection, Settings, Share, Step, Upkeep,
};
use odgm_storage::data::ApplicationDataStorage;
use proptest::prelude::*;

use super::model::rows;
use super::usage::listed;
use super::{Fixture, NOW, SECOND, batch, delete, increment, key, path, put, put_if, storage, value};

/// Maximum number of entries removed by one log entry (`AT_ONCE`) and by one step (`STEP`).
const AT_ONCE: usize = 10_000;
const STEP: usize = 2_000;

const LIMIT: Operation = Operation::Upkeep(Upkeep::Limit(Share { objects: None, bytes: None }));
const REMOVE: Operation = Operation::Upkeep(Upkeep::RemoveEntries);

fn txn(then: Vec<Step>) -> Operation {
    Operation::Txn { checks: Vec::new(), then, otherwise: Vec::new() }
}

fn entries(object: &str, count: usize) -> Operation {
    let step = |n| Step::Put { key: key(&format!("{object}/e{n:05}")), value: value("1"), ttl_ms: None };
    txn((0..count).map(step).collect())
}

fn lasting(path: &str) -> Operation {
    Operation::Put { key: key(path), value: value("1"), ttl_ms: Some(1000), condition: Condition::None }
}

fn expire(path: &str) -> Operation {
    let due = Due { key: key(path), expires_unix_ms: (NOW >> 32) * 1000 + 1000 };
    Operation::Upkeep(Upkeep::Expire(vec![due]))
}

fn commands(operations: impl IntoIterator<Item = Operation>) -> Vec<Command> {
    operations.into_iter().map(|operation| Command { rid: None, operation }).collect()
}

fn shown(view: &ObjectView, pattern: &str) -> BTreeMap<ObjectKey, Bytes> {
    let selection = Selection::new([pattern.split('/').collect()]);
    view.list(&selection, None).map(Result::unwrap).map(|(key, record)| (key, record.value.payload)).collect()
}

fn fixture() -> (Fixture, Arc<dyn ApplicationDataStorage>) {
    let store = storage();
    (Fixture { table: ObjectTable::open(store.clone()).unwrap(), index: 0, time: NOW }, store)
}

#[test]
fn a_large_object_disappears_immediately_and_its_events_follow_in_steps_across_restarts() {
    let count = AT_ONCE + STEP + 7;
    for operation in [delete("set"), txn(vec![Step::Delete { key: key("set") }]), expire("set")] {
        let (mut it, store) = fixture();
        it.apply(commands([LIMIT, lasting("set"), entries("set", count), put("zoo", "1")]));
        it.time += 2 * SECOND;
        let (_, mut changes) = it.run(operation);
        assert_eq!(changes.len(), AT_ONCE);
        while it.table.view().has_deletions() {
            it.table = ObjectTable::open(store.clone()).unwrap();
            let view = it.table.view();
            assert_eq!((it.text("set"), it.text("set/e12006"), it.numbers("set")), (None, None, None));
            assert_eq!(shown(&view, "**").into_keys().collect::<Vec<_>>(), [key("zoo")]);
            assert_eq!(view.usage().map(|usage| (usage.objects, usage.keys)).unwrap(), (1, 1));
            let (_, step) = it.run(REMOVE);
            assert!(step.len() <= STEP);
            changes.extend(step);
        }
        let expected = (0..count).map(|n| format!("set/e{n:05}")).chain(["set".to_owned()]);
        assert!(changes.iter().map(|change| path(&change.key)).eq(expected));
        let first = count as u64 + 3;
        let numbers = |change: &Change| (change.revision, change.created_revision, change.version);
        assert!(changes.iter().map(numbers).eq((first..=first + count as u64).map(|n| (n, 1, n - 1))));
        assert_eq!(it.table.view().usage().unwrap(), listed(&it.table.view()));
        assert_eq!(it.table.view().due(0, u64::MAX, 1).unwrap(), []);
    }
}

#[test]
fn an_object_is_deleted_in_one_step_until_all_nodes_support_stepwise_deletion() {
    let mut it = Fixture::new();
    it.run(entries("set", AT_ONCE + 1));
    assert_eq!(it.run(delete("set")).1.len(), AT_ONCE + 1);
    assert!(!it.table.view().has_deletions());
}

#[test]
fn deletion_is_bounded_for_many_objects_large_values_and_a_replica_that_catches_up() {
    let mut it = Fixture::new();
    let objects = || (0..300).map(|n| format!("o{n}"));
    it.apply(commands([LIMIT].into_iter().chain(objects().map(|object| entries(&object, 100)))));
    let (_, changes) = it.run(txn(objects().map(|object| Step::Delete { key: key(&object) }).collect()));
    assert_eq!(changes.len(), AT_ONCE + 200, "and one entry of each other object");
    assert_eq!(shown(&it.table.view(), "**"), BTreeMap::new());
    let at = |n| Position { term: 1, index: it.index + n };
    let mut log: VecDeque<_> = (1..=20).map(|n| (at(n), batch(NOW, commands([REMOVE])))).collect();
    while !log.is_empty() {
        assert!(it.table.apply_some(&mut log).unwrap().changes.len() <= AT_ONCE + STEP);
    }
    assert_eq!(it.table.view().usage().unwrap(), Default::default());

    it.index += 20;
    let large = Value { payload: vec![0; 8 << 20].into(), ..Value::default() };
    let step = |n| Step::Put { key: key(&format!("large/{n}")), value: large.clone(), ttl_ms: None };
    it.run(txn((0..6).map(step).collect()));
    assert_eq!(it.run(delete("large")).1.len(), 4);
}

const KEYS: [&str; 6] = ["a", "a/e00000", "a/e00004", "a/e00005", "a/new", "b/e00001"];

fn any_operation() -> impl Strategy<Value = Operation> {
    let any_key = || prop::sample::select(KEYS.to_vec());
    let refused = vec![Step::Delete { key: key("a") }, Step::Increment { key: key("text"), by: 1 }];
    prop_oneof![
        any_key().prop_map(|path| put(path, "2")),
        any_key().prop_map(|path| put_if(path, "3", Condition::Absent)),
        any_key().prop_map(|path| put_if(path, "4", Condition::Present)),
        any_key().prop_map(|path| increment(path, 1)),
        any_key().prop_map(|path| Operation::Touch { key: key(path), ttl_ms: None }),
        any_key().prop_map(expire),
        any_key().prop_map(delete),
        prop::sample::select(vec![delete("a"), delete("b"), entries("a", 6), txn(refused)]),
        Just(REMOVE),
    ]
}

/// Returns the part of an outcome that clients can observe, excluding revisions.
fn kind(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Done(done) => format!("{:?}", done.value),
        Outcome::Txn(_) | Outcome::Claimed(_) => "txn".to_owned(),
        Outcome::Refused(odgm_shard_state::state::Refusal::Exists { .. }) => "exists".to_owned(),
        Outcome::Refused(refusal) => format!("{refusal:?}"),
    }
}

fn found(view: &ObjectView) -> Vec<ObjectKey> {
    let (query, all) = (IndexQuery { name: "i".into(), from: Unbounded, to: Unbounded }, Selection::all());
    view.find(&query, &all, None).unwrap().map(|row| row.unwrap().1).collect()
}

/// The objects `a` and `b` are deleted after a large object that exhausts the budget of the log entry.
#[test]
fn clients_and_watchers_can_reuse_an_object_while_its_entries_are_being_removed() {
    let index =
        IndexSpec { name: "i".into(), source: IndexSource::Entry(EntryName::parse("e00005").unwrap()) };
    let configure = Upkeep::Configure(Settings { history: None, indexes: vec![index] });
    let upkeep = [configure, Upkeep::IndexStep, Upkeep::CombineRows].map(Operation::Upkeep);
    let objects = [entries("a", 6), entries("b", 6), lasting("a"), lasting("a/e00004"), put("text", "x")];
    let (mut stepwise, store) = fixture();
    stepwise.apply(commands(
        upkeep.clone().into_iter().chain(objects.clone()).chain([LIMIT, entries("large", AT_ONCE)]),
    ));
    let mut watched = shown(&stepwise.table.view(), "**");
    let follow = |watched: &mut BTreeMap<_, _>, changes: Vec<Change>| {
        for Change { key, kind, .. } in changes {
            match kind {
                ChangeKind::Put(value) => drop(watched.insert(key, value.payload)),
                ChangeKind::Delete => assert!(watched.remove(&key).is_some(), "{key:?} is deleted twice"),
            }
        }
    };
    let deletes = [delete("large"), delete("a"), delete("b")];
    follow(&mut watched, stepwise.apply(commands(deletes.clone())).changes);
    assert!(stepwise.table.view().has_deletions());
    let copy = || {
        let (mut stream, copy) = (Vec::new(), storage());
        store.view().export(&mut stream).unwrap();
        let mut import = copy.import().unwrap();
        import.read(&mut stream.as_slice()).unwrap();
        import.finish().unwrap();
        copy
    };
    let time = NOW + 2 * SECOND;
    proptest!(|(operations in prop::collection::vec(any_operation(), 1..20))| {
        let (mut whole, whole_store) = fixture();
        whole.apply(commands(upkeep.clone().into_iter().chain(objects.clone()).chain(deletes.clone())));
        whole.time = time;
        let (store, mut watched) = (copy(), watched.clone());
        let mut it = Fixture { table: ObjectTable::open(store.clone()).unwrap(), index: stepwise.index, time };
        let mut log: Vec<(Position, Input)> = Vec::new();
        for operation in operations.into_iter().chain([REMOVE]) {
            let (outcome, changes) = it.run(operation.clone());
            log.push((Position { term: 1, index: it.index }, batch(time, commands([operation.clone()]))));
            prop_assert_eq!(kind(&outcome), kind(&whole.run(operation).0));
            follow(&mut watched, changes);
            let (view, expected) = (it.table.view(), whole.table.view());
            for pattern in ["**", "*", "a/*"] {
                prop_assert_eq!(shown(&view, pattern), shown(&expected, pattern));
            }
            prop_assert_eq!(KEYS.map(|path| it.text(path)), KEYS.map(|path| whole.text(path)));
            prop_assert_eq!(found(&view), found(&expected));
        }
        prop_assert_eq!(watched, shown(&it.table.view(), "**"));
        prop_assert_eq!(it.table.view().usage().unwrap(), whole.table.view().usage().unwrap());
        // Nothing is left behind: the rows differ only in their numbers.
        let keys = |store| rows(store).into_iter().flatten().map(|(key, _)| key).collect::<Vec<_>>();
        prop_assert_eq!(keys(&store), keys(&whole_store));
        let at_once = copy();
        ObjectTable::open(at_once.clone()).unwrap().apply(log).unwrap();
        prop_assert_eq!(rows(&at_once), rows(&store));
    });
}
