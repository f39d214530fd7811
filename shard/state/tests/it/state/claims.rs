//! Work queues: order, expiry, existing objects and quotas.

use odgm_shard_state::state::{Command, Operation, Outcome, Refusal, Share, Upkeep};

use super::{Fixture, delete, key, put, upgrade, value};

fn claim(fixture: &mut Fixture) -> Result<(String, u64), Refusal> {
    match fixture.run(Operation::Claim { worker: value("worker"), ttl_ms: 3_000 }).0 {
        Outcome::Claimed(claimed) => Ok((claimed.object.to_string(), claimed.done.revision)),
        Outcome::Refused(refusal) => Err(refusal),
        other => panic!("{other:?}"),
    }
}

fn finish(fixture: &mut Fixture, (object, revision): &(String, u64)) -> bool {
    let delete = Operation::Delete { key: key(object), if_revision: Some(*revision) };
    matches!(fixture.run(delete).0, Outcome::Done(_))
}

#[test]
fn expired_claim_returns_its_object_and_only_the_new_claim_finishes_it() {
    let mut fixture = Fixture::new();
    for object in ["z", "a", "m"] {
        fixture.run(put(object, "work"));
    }
    let (abandoned, second) = (claim(&mut fixture).unwrap(), claim(&mut fixture).unwrap());
    assert_eq!((&*abandoned.0, &*second.0), ("z", "a"));
    assert!(finish(&mut fixture, &second));
    fixture.pass(4);
    let again = claim(&mut fixture).unwrap();
    assert_eq!(again.0, "z");
    assert!(!finish(&mut fixture, &abandoned) && finish(&mut fixture, &again));
    assert_eq!(claim(&mut fixture).unwrap().0, "m");
    assert_eq!(claim(&mut fixture), Err(Refusal::NothingToClaim));
}

#[test]
fn objects_from_before_the_first_claim_are_ordered_in_steps_while_they_change() {
    let mut fixture = Fixture::new();
    let id = |number: u32| format!("{number:04}");
    let puts = (0..2_500).rev().map(|number| Command { rid: None, operation: put(&id(number), "work") });
    fixture.apply(puts.collect());
    assert_eq!(claim(&mut fixture), Err(Refusal::QueueNotReady));
    for operation in [delete("2499"), delete("0001"), put("0001", "newest")] {
        fixture.run(operation);
    }
    assert_eq!(claim(&mut fixture), Err(Refusal::QueueNotReady));
    let claimed: Vec<String> = std::iter::from_fn(|| Some(claim(&mut fixture).ok()?.0)).collect();
    assert_eq!(claimed, (2..2_499).rev().chain([0, 1]).map(id).collect::<Vec<_>>());
}

#[test]
fn queue_that_has_reached_its_quota_can_be_drained() {
    let mut fixture = Fixture::new();
    fixture.run(put("order", "work"));
    fixture.run(Operation::Upkeep(Upkeep::Limit(Share { objects: Some(1), bytes: Some(1) })));
    let claimed = claim(&mut fixture).unwrap();
    assert!(finish(&mut fixture, &claimed));
}

#[test]
fn the_delay_of_a_failing_item_doubles_up_to_its_limit_even_at_the_quota() {
    let mut fixture = Fixture::new();
    fixture.run(put("bad", "work"));
    fixture.run(upgrade(false));
    fixture.run(Operation::Upkeep(Upkeep::Limit(Share { objects: Some(1), bytes: Some(1) })));
    for seconds in [1, 2, 4, 8, 16, 32, 64, 128, 256, 256] {
        let (_, revision) = claim(&mut fixture).unwrap();
        let fail = Operation::Fail { key: key("bad"), revision, reason: String::new() };
        assert!(matches!(fixture.run(fail.clone()).0, Outcome::Done(_)));
        assert!(matches!(fixture.run(fail).0, Outcome::Refused(Refusal::Conflict { .. })));
        fixture.pass(seconds - 1);
        assert_eq!(claim(&mut fixture), Err(Refusal::NothingToClaim));
        fixture.pass(1);
    }
    assert_eq!(fixture.text("bad/claim.attempts").as_deref(), Some("10"));
}

#[test]
fn an_expiry_is_an_attempt_unless_the_value_was_replaced() {
    let mut fixture = Fixture::new();
    fixture.run(upgrade(false));
    for object in ["kept", "replaced"] {
        fixture.run(put(object, "work"));
        claim(&mut fixture).unwrap();
    }
    fixture.run(put("replaced", "other work"));
    fixture.pass(4);
    assert_eq!(
        [fixture.text("kept/claim.attempts"), fixture.text("replaced/claim.attempts")],
        [Some("1".to_owned()), None]
    );
}

#[test]
fn an_item_is_offered_for_its_ttl_across_a_recorded_clock_step() {
    for (seconds, is_offered) in [(2, true), (3, false)] {
        let mut fixture = Fixture::new();
        fixture.run(put("a", "work"));
        fixture.run(Operation::Touch { key: key("a"), ttl_ms: Some(3_000) });
        fixture.step_clock();
        fixture.time += seconds * super::SECOND;
        assert_eq!(claim(&mut fixture).is_ok(), is_offered);
    }
}

#[test]
fn jobs_that_outlast_every_delay_do_not_starve_a_later_one() {
    let mut fixture = Fixture::new();
    for operation in
        [upgrade(false), Operation::Upkeep(Upkeep::TrackClaims), put("a", ""), put("b", ""), put("c", "")]
    {
        fixture.run(operation);
    }
    let mut deliver = || {
        let (object, _) = claim(&mut fixture).unwrap();
        fixture.run(delete(&format!("{object}/claim")));
        fixture.pass(3600);
        object
    };
    assert_eq!((0..15).map(|_| deliver()).collect::<String>(), "aaaabbbbccccabc");
}
