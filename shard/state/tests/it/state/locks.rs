//! Locks: order, expiry, repeats and limits.

use odgm_shard_state::state::{
    Condition, LockRequest, MAX_WAITERS, Operation, Outcome, Refusal, Share, Step, Upkeep,
};

use super::{Fixture, delete, increment, key, lock_request, put, upgrade, value};

/// Returns the token, or the refusal.
fn request(fixture: &mut Fixture, request: LockRequest) -> Result<u64, Refusal> {
    let rid = String::from_utf8(request.ticket.to_vec()).unwrap();
    match fixture.with_rid(&rid, Operation::Lock(request)).0 {
        Outcome::Done(done) => Ok(done.created_revision),
        Outcome::Refused(refusal) => Err(refusal),
        other => panic!("{other:?}"),
    }
}

fn lock(fixture: &mut Fixture, ticket: &str) -> Result<u64, Refusal> {
    request(fixture, lock_request("dock", ticket))
}

fn position(refused: Result<u64, Refusal>) -> Option<u64> {
    let Err(Refusal::Locked { position, .. }) = refused else { panic!("{refused:?}") };
    position
}

#[test]
fn waiters_get_the_lock_in_order_with_growing_tokens() {
    let mut fixture = Fixture::new();
    let mut token = lock(&mut fixture, "first").unwrap();
    let waiters = ["z", "a", "m"];
    for _repeat in 0..2 {
        assert_eq!(waiters.map(|name| position(lock(&mut fixture, name))), [1, 2, 3].map(Some));
    }
    for name in waiters {
        assert_eq!(fixture.run(delete("dock")).1.len(), 2, "the release and the grant are one command");
        assert_eq!(fixture.text("dock").as_deref(), Some(name));
        let next = lock(&mut fixture, name).unwrap();
        assert!(std::mem::replace(&mut token, next) < next);
    }
}

#[test]
fn former_holder_can_neither_renew_nor_release_nor_be_told_that_it_holds_the_lock() {
    let mut fixture = Fixture::new();
    let token = lock(&mut fixture, "a").unwrap();
    position(lock(&mut fixture, "b"));
    fixture.pass(4);
    for step in [Step::Touch { key: key("dock"), ttl_ms: Some(1) }, Step::Delete { key: key("dock") }] {
        let (outcome, changes) = fixture.run(Operation::conditional(step, Condition::Created(token)));
        assert!(matches!(outcome, Outcome::Refused(Refusal::Recreated { .. })) && changes.is_empty());
    }
    assert_eq!(lock(&mut fixture, "a"), Err(Refusal::LockEnded));
    assert_eq!(fixture.text("dock").as_deref(), Some("b"));
    fixture.pass(4);
    assert_eq!(lock(&mut fixture, "b"), Err(Refusal::LockEnded), "b never learned of its grant");
}

#[test]
fn waiters_that_left_or_stopped_repeating_are_skipped() {
    let mut fixture = Fixture::new();
    request(&mut fixture, LockRequest { ttl_ms: 60_000, ..lock_request("dock", "holder") }).unwrap();
    for name in ["dead", "left", "alive"] {
        position(lock(&mut fixture, name));
    }
    fixture.pass(4);
    assert_eq!(
        position(request(&mut fixture, LockRequest { wait_ms: 0, ..lock_request("dock", "left") })),
        None
    );
    assert_eq!(position(lock(&mut fixture, "alive")), Some(2));
    fixture.pass(2);
    fixture.run(delete("dock"));
    assert_eq!(fixture.text("dock").as_deref(), Some("alive"));
}

#[test]
fn full_queue_accepts_waiters_again_when_places_expire() {
    let mut fixture = Fixture::new();
    request(&mut fixture, LockRequest { ttl_ms: 60_000, ..lock_request("dock", "holder") }).unwrap();
    for number in 0..MAX_WAITERS {
        position(lock(&mut fixture, &number.to_string()));
    }
    assert_eq!(lock(&mut fixture, "late"), Err(Refusal::TooManyWaiters));
    fixture.pass(6);
    assert_eq!(position(lock(&mut fixture, "late")), Some(1));
}

#[test]
fn waiters_count_against_the_share_of_bytes() {
    let mut fixture = Fixture::new();
    // Each of these locks and waiters counts 22 bytes.
    fixture.run(Operation::Upkeep(Upkeep::Limit(Share { objects: Some(1), bytes: Some(50) })));
    lock(&mut fixture, "a").unwrap();
    assert_eq!(position(lock(&mut fixture, "b")), Some(1));
    assert!(matches!(lock(&mut fixture, "c"), Err(Refusal::Quota(_))));
    assert!(matches!(request(&mut fixture, lock_request("other", "d")), Err(Refusal::Quota(_))));
    fixture.run(delete("dock"));
    assert_eq!(fixture.text("dock").as_deref(), Some("b"));
    assert_eq!(position(lock(&mut fixture, "c")), Some(1));
}

#[test]
fn an_object_is_never_both_a_lock_and_data() {
    let mut fixture = Fixture::new();
    lock(&mut fixture, "before the upgrade").unwrap();
    fixture.run(upgrade(false));
    assert_eq!(position(lock(&mut fixture, "a")), Some(1));
    fixture.run(delete("dock"));
    let token = lock(&mut fixture, "a").unwrap();
    let steps = || {
        ["other", "dock"]
            .map(|path| Step::Put { key: key(path), value: value("data"), ttl_ms: None })
            .to_vec()
    };
    for write in [
        put("dock", "data"),
        put("dock/entry", "data"),
        increment("dock/n", 1),
        Operation::Load(steps()),
        Operation::Txn { checks: vec![], then: steps(), otherwise: vec![] },
    ] {
        let (outcome, changes) = fixture.run(write);
        assert!(
            matches!(outcome, Outcome::Refused(Refusal::IsLock { .. })) && changes.is_empty(),
            "{outcome:?}"
        );
    }
    assert_eq!(
        fixture.run(Operation::Claim { worker: value("w"), ttl_ms: 1 }).0,
        Outcome::Refused(Refusal::NothingToClaim)
    );
    assert_eq!(fixture.run(Operation::Capture(steps())).1.len(), 1);
    assert!(matches!(request(&mut fixture, lock_request("other", "b")), Err(Refusal::IsData { .. })));
    fixture.run(Operation::Put {
        key: key("dock"),
        value: value("new address"),
        ttl_ms: Some(1000),
        condition: Condition::Created(token),
    });
    assert_eq!(fixture.text("dock").as_deref(), Some("new address"));
}

#[test]
fn timed_tokens_grow_within_one_instant_and_across_lost_data() {
    let mut last = 1 << 40;
    for restores in 0..3 {
        let mut fixture = Fixture::new();
        fixture.pass(restores);
        fixture.run(upgrade(true));
        for ticket in ["a", "b", "c"] {
            let token = lock(&mut fixture, ticket).unwrap();
            assert!(std::mem::replace(&mut last, token) < token && token < 1 << 53);
            assert_eq!(lock(&mut fixture, ticket), Ok(token));
            fixture.run(Operation::conditional(Step::Delete { key: key("dock") }, Condition::Created(token)));
        }
    }
}

#[test]
fn a_place_keeps_its_duration_across_a_recorded_clock_step() {
    for (seconds, holder) in [(4, Some("b")), (5, None)] {
        let mut fixture = Fixture::new();
        lock(&mut fixture, "a").unwrap();
        position(lock(&mut fixture, "b"));
        fixture.step_clock();
        fixture.pass(seconds);
        assert_eq!(fixture.text("dock").as_deref(), holder);
    }
}

#[test]
fn a_merge_or_an_increment_keeps_the_ttl_across_a_recorded_clock_step() {
    let merge = Step::Merge { key: key("a"), patch: "{}".into(), ttl_ms: None, max_bytes: 100 };
    for rewrite in [Operation::conditional(merge, Condition::None), increment("a", 1)] {
        let mut fixture = Fixture::new();
        fixture.run(put("a", "1"));
        let touched = fixture.run(Operation::Touch { key: key("a"), ttl_ms: Some(4_000_000) }).1;
        fixture.step_clock();
        for _ in 0..2 {
            let rewritten = fixture.run(rewrite.clone()).1;
            assert_eq!(rewritten[0].expires_unix_ms, touched[0].expires_unix_ms + 3_600_000);
        }
    }
}
