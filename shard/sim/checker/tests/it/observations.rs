//! The checks that `odgm-torture check` runs on locks, work queues and merges, on written histories.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use odgm_checker::coordination::{self, Held, Observation, Write};
use odgm_checker::history;

fn held(token: u64, [called, granted, until]: [u64; 3]) -> Observation {
    Observation::Held(Held { lock: "dock".to_owned(), client: 1, token, called, granted, until })
}

fn write(acknowledged: bool) -> Write {
    Write { object: "a".to_owned(), client: 1, acknowledged }
}

fn merged(field: &str, acknowledged: bool) -> Observation {
    Observation::Merged { write: write(acknowledged), field: field.to_owned() }
}

fn read(document: &str) -> Observation {
    Observation::Read { object: "a".to_owned(), fields: coordination::fields(document.as_bytes()) }
}

/// Returns the violations of a history after it was written and read again.
fn check(observations: &[Observation]) -> String {
    let mut file = Vec::new();
    history::write(observations, &mut file).unwrap();
    coordination::check(&history::read_all(&mut file.as_slice()).unwrap().observations).join("\n")
}

#[test]
fn holders_follow_each_other_even_if_a_grant_arrives_after_its_lease() {
    assert_eq!(check(&[held(9, [0, 20, 30]), held(2, [0, 1, 10]), held(5, [0, 40, 15])]), "");
}

#[test]
fn a_grant_during_any_earlier_lease_is_a_violation() {
    let violations = check(&[held(2, [0, 1, 25]), held(5, [0, 30, 15]), held(9, [0, 20, 30])]);
    assert!(violations.starts_with("two holders"), "{violations}");
}

#[test]
fn a_repeated_or_lower_token_is_a_violation() {
    assert!(check(&[held(2, [0, 1, 2]), held(2, [3, 4, 5])]).contains("the same token"));
    assert!(check(&[held(5, [0, 1, 2]), held(2, [3, 4, 5])]).contains("a lower token"));
}

#[test]
fn an_item_is_finished_once_unless_an_outcome_is_unknown() {
    use Observation::{Drained, Finished, Produced};
    assert_eq!(check(&[Produced(write(true))]), "", "the run was interrupted");
    assert_eq!(check(&[Produced(write(false)), Drained]), "");
    assert_eq!(check(&[Produced(write(true)), Finished(write(false)), Drained]), "");
    assert_eq!(check(&[Produced(write(true)), Finished(write(false)), Finished(write(true)), Drained]), "");
    assert!(check(&[Produced(write(true)), Drained]).contains("never finished"));
    assert!(check(&[Finished(write(true)), Drained]).contains("never produced"));
    assert!(check(&[Finished(write(true)), Finished(write(true))]).contains("and by client"));
}

#[test]
fn a_document_has_its_acknowledged_fields_and_no_foreign_ones() {
    let with = |document| check(&[merged("1/1", true), merged("1/2", false), read(document)]);
    assert_eq!(with(r#"{"1":{"1":1}}"#) + &with(r#"{"1":{"1":1,"2":1}}"#), "");
    assert_eq!(with(r#"{"1":{"2":1}}"#), "a lost the merged field 1/1");
    assert_eq!(with(r#"{"1":{"1":1,"3":1}}"#), "a has 1/3, which nobody merged");
}
