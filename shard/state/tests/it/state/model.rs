//! Compares the table with a simple model, and with itself when the same commands are batched differently.

mod reference;

use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use odgm_shard_protocol::object::ObjectKey;
use odgm_shard_state::state::{
    Batch, Change, ChangeKind, Check, CheckKind, Command, Condition, Due, Input, LockRequest, ObjectTable,
    Operation, Position, Retain, Selection, Settings, Step, Upkeep,
};
use odgm_storage::data::{ApplicationDataStorage, Direction, Keyspace};
use proptest::prelude::*;

use self::reference::{Model, told};
use super::{NOW, SECOND, increment, key, lock_request, put, storage, value};

fn any_key() -> impl Strategy<Value = ObjectKey> {
    prop::sample::select(vec!["a", "a", "a/e", "a/claim", "ab", "ab/e", "c", "c/z"]).prop_map(key)
}

/// A value too large for a head row; three such values are too large for one history row.
static LARGE: LazyLock<String> = LazyLock::new(|| "x".repeat(6_000));

fn any_text() -> impl Strategy<Value = &'static str> {
    prop::sample::select(vec!["1", "x", "9223372036854775807", "", LARGE.as_str()])
}

fn any_ttl() -> impl Strategy<Value = Option<u64>> {
    prop::sample::select(vec![None, None, Some(1_000), Some(3_000)])
}

fn any_due() -> impl Strategy<Value = Vec<Due>> {
    let due = (any_key(), 0..40_u64).prop_map(|(key, after)| Due {
        key,
        expires_unix_ms: if after == 0 { 0 } else { NOW / SECOND * 1000 + after * 1000 },
    });
    prop::collection::vec(due, 0..40)
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (any_key(), any_text(), any_ttl()).prop_map(|(key, text, ttl_ms)| Step::Put {
            key,
            value: value(text),
            ttl_ms
        }),
        any_key().prop_map(|key| Step::Delete { key }),
        (any_key(), -2..3_i64).prop_map(|(key, by)| Step::Increment { key, by }),
        (any_key(), any_ttl()).prop_map(|(key, ttl_ms)| Step::Touch { key, ttl_ms }),
        (any_key(), prop::sample::select(vec!["7", r#"{"k":1}"#, r#"{"k":[2]}"#]), any_ttl()).prop_map(
            |(key, patch, ttl_ms)| Step::Merge { key, patch: patch.into(), ttl_ms, max_bytes: 100 }
        ),
    ]
}

fn any_check() -> impl Strategy<Value = Check> {
    let kind = prop_oneof![
        (0..12_u64).prop_map(CheckKind::Revision),
        (0..12_u64).prop_map(CheckKind::Created),
        Just(CheckKind::Absent),
        Just(CheckKind::Present),
        any_text().prop_map(|text| CheckKind::Value(text.into())),
    ];
    (any_key(), kind).prop_map(|(key, kind)| Check { key, kind })
}

fn any_operation() -> impl Strategy<Value = Operation> {
    let condition = prop_oneof![
        4 => Just(Condition::None),
        1 => (0..12_u64).prop_map(Condition::Revision),
        1 => (0..12_u64).prop_map(Condition::Created),
        1 => Just(Condition::Absent),
        1 => Just(Condition::Present),
    ];
    prop_oneof![
        2 => (any_step(), condition.clone()).prop_map(|(step, condition)| Operation::Conditional { step, condition }),
        3 => ("[p-s]", prop::sample::select(vec![0, 4_000, 30_000, 30_000]))
            .prop_map(|(ticket, wait_ms)| Operation::Lock(LockRequest { wait_ms, ..lock_request("a", &ticket) })),
        2 => Just(Operation::Claim { worker: value("w"), ttl_ms: 3_000 }),
        4 => (any_key(), any_text(), condition, any_ttl()).prop_map(|(key, text, condition, ttl_ms)| {
            Operation::Put { key, value: value(text), ttl_ms, condition }
        }),
        1 => (any_key(), any_ttl()).prop_map(|(key, ttl_ms)| Operation::Touch { key, ttl_ms }),
        2 => any_due().prop_map(|due| Operation::Upkeep(Upkeep::Expire(due))),
        1 => Just(Operation::Upkeep(Upkeep::Sweep)),
        1 => Just(Operation::Upkeep(Upkeep::CombineRows)),
        1 => (0..12_u64).prop_map(|revision| Operation::Upkeep(Upkeep::Published(revision))),
        1 => prop::option::weighted(0.8, (1..9_u64, 200..2000_u64, 1..20_u64)).prop_map(|retain| {
            let history = retain.map(|(count, bytes, seconds)| Retain { count, bytes, age_ms: seconds * 1000 });
            Operation::Upkeep(Upkeep::Configure(Settings { history, indexes: vec![] }))
        }),
        2 => (any_key(), prop::option::weighted(0.3, 0..12_u64))
            .prop_map(|(key, if_revision)| Operation::Delete { key, if_revision }),
        2 => (any_key(), -2..3_i64).prop_map(|(key, by)| Operation::Increment { key, by }),
        2 => (
            prop::collection::vec(any_check(), 0..3),
            prop::collection::vec(any_step(), 0..4),
            prop::collection::vec(any_step(), 0..4),
        )
            .prop_map(|(checks, then, otherwise)| Operation::Txn { checks, then, otherwise }),
    ]
}

/// Generates commands, each with the number of seconds (possibly negative) by which the proposer's clock
/// moved before it.
pub(super) fn any_commands() -> impl Strategy<Value = Vec<(Command, i64)>> {
    let rid = prop::option::of("[a-d]").prop_map(|rid| rid.map(Bytes::from));
    let command = (rid, any_operation()).prop_map(|(rid, operation)| match &operation {
        Operation::Lock(request) => Command { rid: Some(request.ticket.clone()), operation },
        _ => Command { rid, operation },
    });
    prop::collection::vec((command, -3..8_i64), 1..60)
}

/// A request id window short enough that the test's clock occasionally moves past it.
const WINDOW_MS: u64 = 10_000;

fn input(command: Command, time: u64) -> Input {
    Input::Batch(Batch { time, rid_window_ms: WINDOW_MS, commands: vec![command] })
}

pub(super) fn inputs(commands: &[(Command, i64)]) -> Vec<(Position, Input)> {
    let mut time = NOW;
    let mut index = 0;
    let timed = commands.iter().map(|(command, moved)| {
        time = time.saturating_add_signed(moved * SECOND as i64);
        index += 1;
        (Position { term: 1, index }, input(command.clone(), time))
    });
    timed.collect()
}

pub(super) type Rows = Vec<(Bytes, Bytes)>;

pub(super) fn rows(store: &Arc<dyn ApplicationDataStorage>) -> Vec<Rows> {
    let view = store.view();
    let keyspace = |keyspace| {
        view.scan(keyspace, Unbounded, Unbounded, Direction::Forward).map(Result::unwrap).collect()
    };
    Keyspace::ALL.map(keyspace).to_vec()
}

fn changes_told(changes: &[Change]) -> Vec<(ObjectKey, Option<Bytes>, u64, u64, u64)> {
    let told = |change: &Change| {
        let payload = match &change.kind {
            ChangeKind::Put(value) => Some(value.payload.clone()),
            ChangeKind::Delete => None,
        };
        (change.key.clone(), payload, change.revision, change.created_revision, change.version)
    };
    changes.iter().map(told).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn the_table_matches_the_model(commands in any_commands()) {
        let mut table = ObjectTable::open(storage()).unwrap();
        let mut model = Model::default();
        let mut changes = Vec::new();
        for ((position, input), (command, _)) in inputs(&commands).into_iter().zip(&commands) {
            let Input::Batch(batch) = &input else { unreachable!() };
            model.log_time = model.log_time.max(batch.time);
            let applied = table.apply(vec![(position, input)]).unwrap();
            let real = &applied.outcomes[0][0];
            prop_assert_eq!(told(real), model.run(command, WINDOW_MS), "{:?}", command);
            changes.extend(applied.changes);
            let view = table.view();
            let bounds = view.history().unwrap();
            let retain = view.settings().unwrap().history;
            let kept: Vec<_> = view
                .changes(bounds.oldest, u64::MAX, Direction::Forward)
                .collect::<Result<_, _>>()
                .unwrap();
            // The history is a contiguous run of the newest changes and stays within the retention limits.
            prop_assert_eq!(&kept[..], &changes[changes.len() - kept.len()..]);
            prop_assert_eq!(bounds.oldest + kept.len() as u64, bounds.last + 1);
            prop_assert!(kept.len() as u64 <= retain.map_or(0, |retain| retain.count));
            if let Some(retain) = retain {
                let sixteenth = SECOND * retain.age_ms.div_ceil(1000) / 8;
                let cutoff = model.log_time.saturating_sub(retain.age_ms / 1000 * SECOND + sixteenth + SECOND);
                prop_assert!(kept.iter().all(|change| change.time >= cutoff));
            }
        }
        prop_assert_eq!(changes_told(&changes), model.changes);
        for pair in changes.windows(2) {
            prop_assert!(pair[0].time < pair[1].time);
            prop_assert_eq!(pair[0].revision + 1, pair[1].revision);
        }
        let view = table.view();
        prop_assert_eq!(view.revision(), model.revision);
        let all = Selection::all();
        let listed: Vec<_> = view
            .list(&all, None)
            .map(|row| row.map(|(key, record)| {
                (key, record.value.payload, record.revision, record.created_revision, record.version)
            }))
            .collect::<Result<_, _>>()
            .unwrap();
        let expected: Vec<_> = model.objects.values().flat_map(|object| {
            object.values.iter().map(|(key, payload)| {
                (key.clone(), payload.clone(), object.revision, object.created, object.version)
            })
        }).collect();
        prop_assert_eq!(listed, expected);
        let due = view.due(0, u64::MAX, usize::MAX).unwrap();
        let found: BTreeMap<_, _> = due.iter().map(|due| (due.key.clone(), due.expires_unix_ms)).collect();
        prop_assert_eq!(found.len(), due.len());
        prop_assert!(due.is_sorted_by_key(|due| due.expires_unix_ms));
        let deadlines = model.objects.values().flat_map(|object| object.deadlines.clone());
        prop_assert_eq!(found, deadlines.collect::<BTreeMap<_, _>>());
        for (id, object) in &model.objects {
            let head = view.head(id).unwrap().unwrap();
            let entries = object.values.keys().filter(|key| key.entry.is_some()).count() as u64;
            prop_assert_eq!((head.entries, head.has_value), (entries, entries < object.values.len() as u64));
        }
    }

    #[test]
    fn rows_do_not_depend_on_how_inputs_are_split_across_calls_and_reopens(
        mut commands in any_commands(),
        upgrade_at in 0..40_usize,
        splits in prop::collection::vec((1..9_usize, any::<bool>()), 1..20),
    ) {
        let operation = super::upgrade(upgrade_at.is_multiple_of(2));
        commands.insert(upgrade_at.min(commands.len()), (Command { rid: None, operation }, 0));
        let one_by_one = storage();
        let mut table = ObjectTable::open(one_by_one.clone()).unwrap();
        let mut expected = (Vec::new(), Vec::new());
        for input in inputs(&commands) {
            let applied = table.apply(vec![input]).unwrap();
            expected.0.extend(applied.outcomes);
            expected.1.extend(applied.changes);
        }
        let split = storage();
        let mut table = ObjectTable::open(split.clone()).unwrap();
        let mut found = (Vec::new(), Vec::new());
        let mut left = inputs(&commands);
        for (count, reopen) in splits.into_iter().cycle() {
            if left.is_empty() {
                break;
            }
            if reopen {
                table = ObjectTable::open(split.clone()).unwrap();
            }
            let applied = table.apply(left.drain(..count.min(left.len())).collect()).unwrap();
            found.0.extend(applied.outcomes);
            found.1.extend(applied.changes);
        }
        prop_assert_eq!(found, expected);
        prop_assert_eq!(rows(&split), rows(&one_by_one));
    }
}

#[test]
fn commands_in_one_batch_or_in_many_with_the_same_time_leave_the_same_rows() {
    let operations = [put("a", "1"), increment("a", 1), put("a/e", "x"), increment("b", 2)];
    let command = |(n, operation): (usize, Operation)| Command {
        rid: Some(Bytes::from(format!("r{}", n % 3))),
        operation,
    };
    let commands: Vec<Command> = operations.into_iter().enumerate().map(command).collect();
    let (one, many) = (storage(), storage());
    let batch = |commands| Input::Batch(Batch { time: NOW, rid_window_ms: WINDOW_MS, commands });
    let at = Position { term: 1, index: 9 };
    let mut table = ObjectTable::open(one.clone()).unwrap();
    table.apply(vec![(at, batch(commands.clone()))]).unwrap();
    let mut table = ObjectTable::open(many.clone()).unwrap();
    for (n, command) in commands.into_iter().enumerate() {
        let at = Position { term: 1, index: 6 + n as u64 };
        table.apply(vec![(at, batch(vec![command]))]).unwrap();
    }
    assert_eq!(rows(&many), rows(&one));
}
