//! JSON merge patches.

use bytes::Bytes;
use odgm_shard_state::state::{Command, Condition, Operation, Outcome, Refusal, Step};

use super::{Fixture, key, put};

fn step(path: &str, patch: &str, max_bytes: u64) -> Step {
    Step::Merge { key: key(path), patch: Bytes::copy_from_slice(patch.as_bytes()), ttl_ms: None, max_bytes }
}

fn merge(patch: &str, max_bytes: u64) -> Operation {
    Operation::conditional(step("a", patch, max_bytes), Condition::None)
}

fn merged(value: &str, patch: &str) -> Result<String, Refusal> {
    let mut fixture = Fixture::new();
    fixture.run(put("a", value));
    match fixture.run(merge(patch, 200)).0 {
        Outcome::Refused(refusal) => {
            assert_eq!(fixture.text("a").unwrap(), value);
            Err(refusal)
        }
        _ => Ok(fixture.text("a").unwrap()),
    }
}

#[test]
fn examples_of_rfc_7396_pass() {
    for (value, patch, result) in [
        (r#"{"a":"b"}"#, r#"{"a":"c"}"#, r#"{"a":"c"}"#),
        (r#"{"a":"b"}"#, r#"{"b":"c"}"#, r#"{"a":"b","b":"c"}"#),
        (r#"{"a":"b"}"#, r#"{"a":null}"#, "{}"),
        (r#"{"a":"b","b":"c"}"#, r#"{"a":null}"#, r#"{"b":"c"}"#),
        (r#"{"a":["b"]}"#, r#"{"a":"c"}"#, r#"{"a":"c"}"#),
        (r#"{"a":"c"}"#, r#"{"a":["b"]}"#, r#"{"a":["b"]}"#),
        (r#"{"a":{"b":"c"}}"#, r#"{"a":{"b":"d","c":null}}"#, r#"{"a":{"b":"d"}}"#),
        (r#"{"a":[{"b":"c"}]}"#, r#"{"a":[1]}"#, r#"{"a":[1]}"#),
        (r#"["a","b"]"#, r#"["c","d"]"#, r#"["c","d"]"#),
        (r#"{"a":"b"}"#, r#"["c"]"#, r#"["c"]"#),
        (r#"{"a":"foo"}"#, "null", "null"),
        (r#"{"a":"foo"}"#, r#""bar""#, r#""bar""#),
        (r#"{"e":null}"#, r#"{"a":1}"#, r#"{"e":null,"a":1}"#),
        ("[1,2]", r#"{"a":"b","c":null}"#, r#"{"a":"b"}"#),
        ("{}", r#"{"a":{"bb":{"ccc":null}}}"#, r#"{"a":{"bb":{}}}"#),
    ] {
        assert_eq!(merged(value, patch).unwrap(), result, "{value} with {patch}");
    }
}

#[test]
fn numbers_keep_their_digits_and_members_their_order() {
    let value = r#" { "z": 1.10, "big": 123456789012345678901234567890, "\u0061": {"y": 1e400, "x": -0} } "#;
    let result =
        r#"{"z":1.10,"big":123456789012345678901234567890,"a":{"y":1e400,"x":-0,"n":0.50},"b":2E+2}"#;
    assert_eq!(merged(value, r#"{"b": 2E+2, "a": {"n": 0.50}, "gone": null }"#).unwrap(), result);
}

#[test]
fn merge_that_is_impossible_changes_nothing() {
    let nested = |depth: usize| format!(r#"{}"{{[""#, "[".repeat(depth)) + &"]".repeat(depth);
    merged("{}", &nested(32)).unwrap();
    for (value, patch) in [("", "{}"), ("text", "1"), ("{} x", "{}"), ("{}", "{"), ("{}", &nested(33))] {
        assert!(matches!(merged(value, patch), Err(Refusal::BadMerge { .. })), "{value} with {patch}");
    }
    let half = |name| format!(r#"{{"{name}":"{}"}}"#, "x".repeat(100));
    assert!(matches!(merged(&half("a"), &half("b")), Err(Refusal::TooLarge { limit: 200, .. })));
}

#[test]
fn retry_at_a_node_with_another_size_limit_is_the_same_request() {
    let mut fixture = Fixture::new();
    let first = fixture.with_rid("r", merge("1", 100)).0;
    assert_eq!(fixture.with_rid("r", merge("1", 200)), (first, Vec::new()));
}

#[test]
fn small_merges_of_large_values_are_bounded_per_log_entry_and_per_transaction() {
    let mut fixture = Fixture::new();
    let large = format!(r#"{{"k":"{}"}}"#, "x".repeat(7 << 20));
    for object in ["a", "b", "c", "d", "e"] {
        fixture.run(put(object, &large));
    }
    let command = |number: u8| Command { rid: Some(vec![number].into()), operation: merge("{}", 8 << 20) };
    assert_eq!(fixture.apply((0..100).map(command).collect()).changes.len(), 5);
    assert_eq!(fixture.apply(vec![command(99)]).changes.len(), 1, "the refusal is not remembered");
    let then = ["a", "b", "c", "d", "e"].map(|object| step(object, "1", 1)).into();
    let (outcome, changes) = fixture.run(Operation::Txn { checks: Vec::new(), then, otherwise: Vec::new() });
    assert!(matches!(outcome, Outcome::Refused(Refusal::TooLarge { .. })) && changes.is_empty());
}
