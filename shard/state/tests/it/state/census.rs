//! The census of locks and queues: its limits, and the ages that it reports.

use std::ops::Bound;

use odgm_shard_state::state::census::Census;
use odgm_shard_state::state::{Condition, Horizon, ObjectTable, Operation, Outcome, Step};
use odgm_storage::data::{Direction, Durability, Keyspace, WriteBatch};

use super::{Fixture, SECOND, delete, key, lock_request, put, storage, upgrade, value};

fn take(fixture: &Fixture, limit: usize) -> Census {
    Census::take(&fixture.table.view(), &Horizon::at(fixture.time / SECOND * 1000), limit).unwrap()
}

#[test]
fn long_queue_keeps_its_depth_and_is_marked_as_partial() {
    let mut fixture = Fixture::new();
    fixture.run(upgrade(false));
    for number in 0..100 {
        fixture.run(put(&format!("{number:02}"), "work"));
    }
    fixture.run(Operation::Claim { worker: value("worker"), ttl_ms: 3_000 });
    fixture.run(put("99/claim.failed", "no JSON"));
    for (limit, expected) in [(100, (98, 1, false)), (20, (98, 0, true)), (2, (99, 0, true))] {
        let queue = take(&fixture, limit).queue;
        assert_eq!((queue.ready, queue.failed, queue.is_partial), expected, "{limit}");
        assert_eq!((queue.claimed, queue.oldest.as_deref()), (1, Some("01")));
    }
}

#[test]
fn earlier_deadlines_hide_only_locks_without_waiters_among_many_objects() {
    for (prefix, expected) in [("series/", (2, false)), ("object", (1, true))] {
        let mut fixture = Fixture::new();
        fixture.run(upgrade(false));
        for number in 0..100 {
            let key = key(&format!("{prefix}{number}"));
            fixture.run(Operation::Put {
                key,
                value: value("x"),
                ttl_ms: Some(1_000),
                condition: Condition::None,
            });
        }
        for (lock, ticket) in [("dock", "a"), ("gate", "b"), ("gate", "c")] {
            fixture.with_rid(ticket, Operation::Lock(lock_request(lock, ticket)));
        }
        let locks = take(&fixture, 5).locks;
        assert_eq!((locks.held, locks.is_partial), expected, "{prefix}");
        assert_eq!(locks.named[0].waiters, ["c"]);
    }
}

/// Takes the lock `dock` and claims `job`, each for 3 s.
fn hold(fixture: &mut Fixture) {
    fixture.run(upgrade(false));
    fixture.run(put("job", "work"));
    fixture.with_rid("a", Operation::Lock(lock_request("dock", "a")));
    fixture.run(Operation::Claim { worker: value("worker"), ttl_ms: 3_000 });
}

fn renew_after(fixture: &mut Fixture, seconds: u64) {
    fixture.time += seconds * SECOND;
    for path in ["dock", "job/claim"] {
        fixture.run(Operation::Touch { key: key(path), ttl_ms: Some(3_000) });
    }
}

fn ages(fixture: &Fixture) -> [(u64, bool); 2] {
    let Census { locks, queue } = take(fixture, 100);
    [locks.named[0].times.unwrap(), queue.claims[0].times].map(|times| (times.held_ms, times.is_exact))
}

#[test]
fn age_survives_renewals_clock_steps_and_rollbacks_and_restarts_with_the_next_holder() {
    let mut fixture = Fixture::new();
    hold(&mut fixture);
    for _ in 0..20 {
        fixture.step_clock();
        renew_after(&mut fixture, 2);
    }
    let then = vec![Step::Delete { key: key("job/claim") }, Step::Increment { key: key("job"), by: 1 }];
    let (outcome, _) = fixture.run(Operation::Txn { checks: Vec::new(), then, otherwise: Vec::new() });
    assert!(matches!(outcome, Outcome::Refused(_)));
    fixture.pass(1);
    assert_eq!(ages(&fixture), [(41_000, true); 2]);
    fixture.with_rid("b", Operation::Lock(lock_request("dock", "b")));
    fixture.pass(2);
    fixture.run(Operation::Claim { worker: value("worker"), ttl_ms: 3_000 });
    fixture.pass(1);
    assert_eq!(ages(&fixture), [(1_000, true); 2]);
}

#[test]
fn unrecorded_clock_step_leaves_a_lower_bound() {
    let mut fixture = Fixture::new();
    hold(&mut fixture);
    for seconds in [2, 3600, 1] {
        renew_after(&mut fixture, seconds);
    }
    assert_eq!(ages(&fixture), [(3_000, false); 2]);
}

#[test]
fn outdated_row_is_ignored_and_none_outlives_its_hold() {
    let data = storage();
    let rows = || -> Vec<_> {
        let view = data.view();
        let (from, to) = (Bound::Included("h".into()), Bound::Excluded("i".into()));
        view.scan(Keyspace::Index, from, to, Direction::Forward).map(Result::unwrap).collect()
    };
    let mut fixture = Fixture { table: ObjectTable::open(data.clone()).unwrap(), ..Fixture::new() };
    hold(&mut fixture);
    // An earlier version applies a write and leaves the rows as they were.
    let mut outdated = WriteBatch::default();
    outdated.operations.extend(rows().into_iter().map(|(key, row)| (Keyspace::Index, key, Some(row))));
    renew_after(&mut fixture, 2);
    data.write(outdated, Durability::Later).unwrap();
    renew_after(&mut fixture, 1);
    assert_eq!(ages(&fixture), [(1_000, false); 2]);
    fixture.run(delete("dock"));
    fixture.run(delete("job"));
    assert!(rows().is_empty());
}
