//! The census of locks and queues at its limits.

use odgm_shard_server::state::census::Census;
use odgm_shard_server::state::{Condition, Operation};

use super::{Fixture, SECOND, key, lock_request, put, upgrade, value};

fn take(fixture: &Fixture, limit: usize) -> Census {
    Census::take(&fixture.table.view(), fixture.time / SECOND * 1000, limit).unwrap()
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
