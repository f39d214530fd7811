//! The usage that a partition reports, compared with its objects, and the quota share that bounds it.

use std::sync::Arc;

use odgm_shard_protocol::object::Value;
use odgm_shard_state::state::usage::KEY_OVERHEAD_BYTES;
use odgm_shard_state::state::{
    Command, Exceeded, ObjectTable, ObjectView, Operation, Outcome, Refusal, Resource, Selection, Share,
    Step, Upkeep, Usage,
};
use odgm_storage::data::{ApplicationDataStorage, Durability, Keyspace, WriteBatch};
use proptest::prelude::*;

use super::model::{any_commands, inputs, rows};
use super::{Fixture, delete, increment, key, put, storage, value};

/// Computes the usage from a listing of all keys.
pub(super) fn listed(view: &ObjectView) -> Usage {
    let (mut usage, mut last) = (Usage::default(), None);
    for row in view.list(&Selection::all(), None) {
        let (key, record) = row.unwrap();
        let Value { payload, encoding, attachment } = record.value;
        let names = key.object.as_str().len() + key.entry.map_or(0, |entry| entry.as_str().len());
        let bytes = names + payload.len() + encoding.len() + attachment.map_or(0, |bytes| bytes.len());
        usage.bytes += KEY_OVERHEAD_BYTES + bytes as u64;
        usage.keys += 1;
        usage.objects += u64::from(last.replace(key.object.clone()) != Some(key.object));
    }
    usage
}

fn limit(objects: Option<u64>, bytes: Option<u64>) -> Operation {
    Operation::Upkeep(Upkeep::Limit(Share { objects, bytes }))
}

fn set_usage_row(store: &Arc<dyn ApplicationDataStorage>, row: Option<bytes::Bytes>) {
    let batch = WriteBatch { operations: vec![(Keyspace::Meta, "usage".into(), row)] };
    store.write(batch, Durability::Now).unwrap();
}

proptest! {
    #[test]
    fn usage_counters_match_the_objects_and_stay_within_the_share(
        mut commands in any_commands(),
        objects in prop::option::of(1..4_u64),
        bytes in prop::option::of(20..200_u64),
        reopen in 1..9_u64,
    ) {
        commands.insert(0, (Command { rid: None, operation: limit(objects, bytes) }, 0));
        let store = storage();
        let mut table = ObjectTable::open(store.clone()).unwrap();
        let mut is_bounded = true;
        for (input, (command, _)) in inputs(&commands).into_iter().zip(&commands) {
            // Claims and the hand-over of locks are exempt from the share.
            is_bounded &= !matches!(command.operation, Operation::Claim { .. } | Operation::Lock(_));
            if input.0.index % reopen == 0 {
                table = ObjectTable::open(store.clone()).unwrap();
            }
            table.apply(vec![input]).unwrap();
            let usage = table.view().usage().unwrap();
            prop_assert_eq!(usage, listed(&table.view()));
            let fits = usage.objects <= objects.unwrap_or(u64::MAX) && usage.bytes <= bytes.unwrap_or(u64::MAX);
            prop_assert!(fits || !is_bounded);
        }
        let at_once = storage();
        ObjectTable::open(at_once.clone()).unwrap().apply(inputs(&commands)).unwrap();
        prop_assert_eq!(rows(&at_once), rows(&store));
    }

    /// An earlier version does not write the usage row, but keeps one that it received in a snapshot.
    #[test]
    fn data_from_an_earlier_version_is_recounted_and_then_matches_other_replicas(
        commands in any_commands(),
        outdated_from in 0..30_usize,
    ) {
        let store = storage();
        let mut table = ObjectTable::open(store.clone()).unwrap();
        let mut outdated = None;
        for (n, input) in inputs(&commands).into_iter().enumerate() {
            if n == outdated_from {
                outdated = store.view().get(Keyspace::Meta, b"usage").unwrap();
            }
            table.apply(vec![input]).unwrap();
        }
        let expected = rows(&store);
        set_usage_row(&store, outdated);
        prop_assert_eq!(table.view().usage().unwrap(), listed(&table.view()));
        ObjectTable::open(store.clone()).unwrap();
        prop_assert_eq!(rows(&store), expected);
    }
}

#[test]
fn a_full_partition_rejects_any_write_that_adds_a_byte() {
    let mut it = Fixture::new();
    it.run(put("a", "text"));
    it.run(put("n", "9"));
    let used = it.table.view().usage().unwrap();
    it.run(limit(None, Some(used.bytes)));
    let empty = |path| Step::Put { key: key(path), value: Value::default(), ttl_ms: None };
    let txn = |then| Operation::Txn { checks: Vec::new(), then, otherwise: Vec::new() };
    let attached = Value { attachment: Some("x".into()), ..value("text") };
    let exceeded = Exceeded { resource: Resource::Bytes, share: used.bytes, used: used.bytes };
    for operation in [
        txn(vec![empty("b")]),
        txn(vec![empty("a/entry")]),
        txn(vec![Step::Put { key: key("a"), value: attached, ttl_ms: None }]),
        put("a", "texts"),
        increment("n", 1),
        increment("a/counter", 0),
    ] {
        assert_eq!(it.run(operation), (Outcome::Refused(Refusal::Quota(exceeded)), vec![]));
    }
    assert_eq!((it.table.view().usage().unwrap(), it.table.revision()), (used, 2));
    let moved =
        vec![Step::Put { key: key("b"), value: value("text"), ttl_ms: None }, Step::Delete { key: key("a") }];
    for operation in [
        put("a", "same"),
        increment("n", -1),
        Operation::Touch { key: key("a"), ttl_ms: Some(9) },
        txn(moved),
    ] {
        assert!(!it.run(operation).1.is_empty());
    }
}

#[test]
fn a_retry_is_rejected_only_while_the_partition_is_full_and_a_success_is_remembered() {
    let mut it = Fixture::new();
    it.run(limit(Some(1), None));
    let (first, _) = it.with_rid("first", put("a", "1"));
    assert!(matches!(it.with_rid("second", put("b", "1")).0, Outcome::Refused(Refusal::Quota(_))));
    it.run(delete("a"));
    assert!(matches!(it.with_rid("second", put("b", "1")).0, Outcome::Done(_)));
    assert_eq!(it.with_rid("first", put("a", "1")), (first, vec![]));
}
