//! Conditions, the choice of an index for them, and counts from the counters.

use odgm_shard_protocol::object::EntryName;
use odgm_shard_state::state::{
    Aggregates, Command, Comparison, Condition, Evaluator, Filter, Horizon, IndexSource, IndexSpec, Number,
    ObjectView, Operation, Operator, Pointer, Selection, Settings, Share, Step, Upkeep,
};
use proptest::prelude::*;

use super::{Fixture, NOW, delete, key, put, value};

fn filter(conditions: &[&str]) -> Filter {
    conditions.iter().fold(Filter::default(), |filter, text| filter.and(text.parse().unwrap()).unwrap())
}

fn selection(pattern: &str) -> Selection {
    Selection::new([pattern.split('/').collect()])
}

#[test]
fn a_condition_compares_a_field_by_type_and_exact_value() {
    for (condition, payload, holds) in [
        ("/a = 2", r#"{"a": 2.0}"#, true),
        ("/a = 0", r#"{"a": -0.0}"#, true),
        ("/a > 9007199254740992.0", r#"{"a": 9007199254740993}"#, true),
        ("/a < 18446744073709551615", r#"{"a": 18446744073709551614}"#, true),
        ("/a < 20", r#"{"a": "7"}"#, false),
        ("/a < 20", r#"{"a": null}"#, false),
        ("/a != 20", r#"{"a": [20]}"#, true),
        ("/a != 20", r#"{"b": 1}"#, false),
        ("/a == null", r#"{"a": null}"#, true),
        ("/a = idle now", r#"{"\u0061": "idle now"}"#, true),
        (r#"/a = "7""#, r#"{"a": "7"}"#, true),
        (r#""/a<b" <= 1"#, r#"{"a<b": 1}"#, true),
        ("/a~1b/~01/1 = 5", r#"{"a/b": {"~1": [4, 5]}}"#, true),
        ("/a/01 = 5", r#"{"a": [4, 5]}"#, false),
        ("/a/b = 1", r#"{"a": {"b": 1}, "a": {}}"#, false),
        ("/a = 1", r#"{"a": 1} trailing"#, false),
        ("/a = 1", &format!(r#"{{"a": 1, "b": {}}}"#, "[".repeat(100_000)), false),
        ("/a < 1", r#"{"a": 0.9999999999999999}"#, true),
        ("/a = 1", r#"{"\ud83d": "\ud83d", "b": [1e999], "a": 1}"#, true),
        ("/a = NaN", r#"{"b": [NaN, -Infinity], "a": "NaN"}"#, true),
        ("/a < 1", r#"{"a": -Infinity}"#, false),
        ("/a = x\u{fffd}", r#"{"a": "x\ud83d"}"#, true),
        ("/a = 1", &format!(r#"{{"a": 1, "b": {}{}}}"#, "[".repeat(9999), "]".repeat(9999)), true),
        ("/a = 1", r#"{"a": 1,}"#, false),
        ("/a = 1", r#"{"a": 1 "b": 2}"#, false),
        ("/0 = 1", "[1,]", false),
        ("< 20", "7", true),
        ("= idle", "idle", true),
    ] {
        let matched = Evaluator::new(&filter(&[condition]), &Aggregates::default()).evaluate(&value(payload));
        assert_eq!(matched.is_some(), holds, "{condition} on {payload:.60}");
    }
    for wrong in
        ["/a", "/a <", "a = 1", "/a <> 1", "/a => 1", "/a < true", "/a = [1]", "/~2 = 1", "/a = 1e999"]
    {
        assert!(wrong.parse::<Comparison>().is_err(), "{wrong}");
    }
}

#[test]
fn a_filter_reads_only_the_objects_that_the_best_ready_index_finds() {
    let mut it = Fixture::new();
    let objects = (0..2000).flat_map(|n| {
        let own = put(&format!("r{n:04}"), &format!(r#"{{"n": {n}, "half": "h{}"}}"#, n % 2));
        [own, put(&format!("r{n:04}/level"), &n.to_string())]
    });
    it.apply(objects.map(|operation| Command { rid: None, operation }).collect());
    let indexes = [
        ("n", IndexSource::Path("/n".into())),
        ("half", IndexSource::Path("/half".into())),
        ("level", IndexSource::Entry(EntryName::parse("level").unwrap())),
    ];
    let indexes = indexes.map(|(name, source)| IndexSpec { name: name.into(), source }).into();
    it.run(Operation::Upkeep(Upkeep::Configure(Settings { indexes, ..Settings::default() })));
    let read = |it: &Fixture, pattern, conditions: &[&str]| {
        it.table.view().candidates(&selection(pattern), &filter(conditions), None, Some(10)).unwrap().count()
    };
    it.run(Operation::Upkeep(Upkeep::IndexStep));
    assert_eq!(read(&it, "*", &["/n < 5"]), 2000, "the index is half built");
    while !it.table.view().indexes_settled().unwrap() {
        it.run(Operation::Upkeep(Upkeep::IndexStep));
    }
    for (pattern, conditions, count) in [
        ("*", &["/n < 5"][..], 5),
        ("*", &["/n >= 100", "/n < 107"], 7),
        ("*", &["/n > 100", "/n < 7"], 0),
        ("*", &["/half = h1"], 1000),
        ("*", &["/half = h1", "/n > 1996"], 3),
        ("r000$*", &["/half = h1"], 5),
        ("*/level", &["<= 3"], 4),
        ("*", &["/n >= 5"], 2000),
        ("*", &["/half > h0"], 2000),
        ("**", &["/n < 5"], 4000),
    ] {
        assert_eq!(read(&it, pattern, conditions), count, "{pattern} {conditions:?}");
    }
}

#[test]
fn the_counters_give_the_count_unless_keys_are_hidden() {
    let counted =
        |view: &ObjectView| ["*", "**", "*/**", "*/*", "a$*"].map(|it| view.counted(&selection(it)).unwrap());
    let mut it = Fixture::new();
    it.run(Operation::Upkeep(Upkeep::Limit(Share::default())));
    for path in ["a", "a/x", "b/x", "b/y"] {
        it.run(put(path, "1"));
    }
    it.run(Operation::Put {
        key: key("c"),
        value: value("1"),
        ttl_ms: Some(1000),
        condition: Condition::None,
    });
    let at = |ms: u64| it.table.view().hiding_expired(Some(Horizon::at((NOW >> 32) * 1000 + ms)));
    assert_eq!(counted(&at(0)), [Some(3), Some(5), Some(5), None, None]);
    assert_eq!(["*", "**"].map(|it| at(0).count(&selection(it), None).unwrap()), [3, 5]);
    assert_eq!(counted(&at(2000)), [None; 5]);

    let step = |n| Step::Put { key: key(&format!("large/{n}")), value: value("1"), ttl_ms: None };
    it.run(Operation::Txn {
        checks: Vec::new(),
        then: (0..10_001).map(step).collect(),
        otherwise: Vec::new(),
    });
    it.run(delete("large"));
    assert_eq!(counted(&it.table.view()), [None; 5]);
}

proptest! {
    #[test]
    fn any_float_and_string_is_read_exactly(float in any::<f64>(), name in any::<String>(), text in any::<String>()) {
        let pointer = format!("/s/{}", name.replace('~', "~0").replace('/', "~1"));
        let payload = serde_json::json!({"s": {name: text}, "x": float}).to_string();
        let conditions = [
            Comparison::new(&pointer, Operator::Eq, &serde_json::json!(text).to_string()),
            Comparison::new("/x", Operator::Eq, &format!("{float:.40e}")),
            Comparison::new("/x", Operator::Lt, &format!("{:e}", float.next_up())),
        ];
        let filter = conditions.into_iter().fold(Filter::default(), |all, one| all.and(one.unwrap()).unwrap());
        let aggregates = Aggregates { max: Pointer::parse("/x"), ..Aggregates::default() };
        let terms = Evaluator::new(&filter, &aggregates).evaluate(&value(&payload));
        prop_assert_eq!(terms, Some([None, None, Some(Number::Float(float))]));
    }
}
