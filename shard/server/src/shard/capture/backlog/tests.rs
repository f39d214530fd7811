use std::sync::Arc;

use odgm_shard_protocol::object::Value;

use super::super::sample::{Arrival, fingerprint};
use super::*;
use crate::cluster::capture::{Capture, CaptureSpec};
use crate::shard::budget::Budget;

/// Returns whether a sample that follows a delete with wildcards is held after a delete with a later commit time.
fn survives_delete(is_captured: bool) -> bool {
    let capture = Arc::new(Capture::new(&CaptureSpec::new("fleet/**")).unwrap());
    let key = capture.stored_key("fleet/door").unwrap();
    let (mut backlog, budget) = (Backlog::default(), Budget::new(2));
    let arrival = Arrival { uptime: Duration::from_secs(1), wall: 1 };
    backlog.add_wildcard(Wildcard {
        capture: capture.clone(),
        keys: "fleet/*".try_into().unwrap(),
        value: None,
        fingerprint: fingerprint(None),
        arrival,
        until: None,
        after: None,
        _reservation: Arc::new(budget.reserve(1).unwrap()),
    });
    let value = Value { payload: "shut".into(), encoding: String::new(), attachment: None };
    let sample = HeldSample::new(&capture, key.clone(), Some(value), arrival);
    backlog.add(HeldSample { reservation: budget.reserve(1), ..sample });
    let change = AppliedChange {
        key: key.clone(),
        fingerprint: Some(fingerprint(None)),
        is_captured,
        is_delete: true,
        time: 2,
    };
    backlog.confirm(change, arrival.uptime);
    backlog.held_keys().0 == [key]
}

#[test]
fn the_change_of_a_wildcard_keeps_later_samples_although_the_clock_is_behind() {
    assert!(survives_delete(true));
}

#[test]
fn a_change_that_a_repartition_copies_is_not_taken_for_that_of_an_earlier_wildcard() {
    assert!(!survives_delete(false));
}
