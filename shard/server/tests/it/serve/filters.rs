//! Filters and aggregates, as a stock zenoh client sees them.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use odgm_shard_protocol::object::EntryName;
use odgm_shard_protocol::protocol::parameters::percent_encode;
use odgm_shard_server::replication::ShardState;
use odgm_shard_server::state::{IndexSource, IndexSpec, Settings};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::grid::{Grid, SOON, Setup};

const OPERATORS: [&str; 6] = ["eq", "ne", "lt", "le", "gt", "ge"];

async fn store(grid: &Grid, values: impl IntoIterator<Item = (&String, &String)>) {
    let put = |(key, value): (&String, &String)| match key.split_once('/') {
        Some((object, entry)) => json!({"put": {"object": object, "entry": entry, "value": value}}),
        None => json!({"put": {"object": key, "value": value}}),
    };
    let body = json!({"then": Vec::from_iter(values.into_iter().map(put))});
    grid.command("odgm/@cmd/users/0?op=txn", body.to_string()).await.sample();
}

/// Returns the keys and the END record of a page.
async fn page(grid: &Grid, selector: &str) -> (Vec<String>, Value) {
    let mut answers = grid.get(&format!("odgm/users/0/{selector};end=1")).await;
    let end = answers.pop().unwrap().refusal();
    assert_eq!(end["code"], "END", "{selector}: {end}");
    (answers.iter().map(|answer| answer.key()["odgm/users/0/".len()..].to_owned()).collect(), end)
}

fn any_scalar(random: &mut StdRng) -> Value {
    let edges = [
        json!(1_u64 << 53),
        json!((1_u64 << 53) + 1),
        json!(2f64.powi(53)),
        json!(u64::MAX),
        json!(i64::MIN),
    ];
    match random.random_range(0..20) {
        0 => [json!(null), json!(true), json!(false)].choose(random).unwrap().clone(),
        1 => edges.choose(random).unwrap().clone(),
        2..5 => json!(["", "3", "a", "a\0", "b", "ü"].choose(random).unwrap()),
        5..8 => json!(f64::from(random.random_range(-8..40)) / 2.0),
        _ => json!(random.random_range(-4..20)),
    }
}

fn any_field(random: &mut StdRng) -> Value {
    match random.random_range(0..40) {
        0 => json!("a".repeat(5000)),
        1 => json!([3]),
        _ => any_scalar(random),
    }
}

/// Returns twice a number of this test, which is an exact integer.
fn doubled(number: &Value) -> Option<i128> {
    let number = number.as_number()?;
    Some(number.as_i128().map_or_else(|| (number.as_f64().unwrap() * 2.0) as i128, |integer| integer * 2))
}

fn field(text: &str, pointer: &str) -> Option<Value> {
    let whole = serde_json::from_str::<Value>(text).unwrap_or_else(|_| text.into());
    whole.pointer(pointer).cloned()
}

/// The model of a condition.
fn holds(text: &str, (pointer, operator, value): &(&str, &str, Value)) -> bool {
    let Some(field) = field(text, pointer) else { return false };
    let order = match (&field, value) {
        (Value::Number(_), Value::Number(_)) => Some(doubled(&field).cmp(&doubled(value))),
        (Value::String(field), Value::String(value)) => Some(field.cmp(value)),
        _ => (field == *value).then_some(Ordering::Equal),
    };
    match *operator {
        "eq" => order.is_some_and(Ordering::is_eq),
        "ne" => !order.is_some_and(Ordering::is_eq),
        "lt" => order.is_some_and(Ordering::is_lt),
        "le" => order.is_some_and(Ordering::is_le),
        "gt" => order.is_some_and(Ordering::is_gt),
        _ => order.is_some_and(Ordering::is_ge),
    }
}

fn any_objects(random: &mut StdRng) -> BTreeMap<String, String> {
    let mut values = BTreeMap::new();
    for number in 0..1600 {
        let own = match random.random_range(0..30) {
            0 => None,
            1 => Some("not JSON".to_owned()),
            2 => Some(json!({"n": 1}).to_string()),
            _ => {
                Some(json!({"a": any_field(random), "b": [any_field(random)], "n": number - 70}).to_string())
            }
        };
        let entry = if random.random_ratio(1, 9) { "a".to_owned() } else { any_field(random).to_string() };
        values.extend(own.map(|own| (format!("o{number:04}"), own)));
        values.extend(random.random_ratio(1, 4).then(|| (format!("o{number:04}/e"), entry)));
    }
    values
}

fn any_indexes(random: &mut StdRng) -> Settings {
    let entry = IndexSource::Entry(EntryName::parse("e").unwrap());
    let sources = [IndexSource::Path("/a".into()), IndexSource::Path("/b/0".into()), entry];
    let all = ["a", "b", "e"]
        .into_iter()
        .zip(sources)
        .map(|(name, source)| IndexSpec { name: name.into(), source });
    Settings { indexes: all.filter(|_| random.random_ratio(3, 4)).collect(), ..Settings::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn filtered_pages_agree_with_a_model_while_indexes_are_created_and_dropped() {
    let seed = std::env::var("PROPTEST_RNG_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1);
    let random = &mut StdRng::seed_from_u64(seed);
    let settings = watch::Sender::new(Settings::default());
    let grid = Grid::start(Setup { settings: settings.subscribe(), ..Setup::default() }).await;
    let values = any_objects(random);
    store(&grid, &values).await;
    for case in 0..150 {
        let pattern = *["*", "*", "*", "o1$*", "*/e", "**"].choose(random).unwrap();
        let is_selected = |key: &str| match pattern {
            "**" => true,
            "*/e" => key.contains('/'),
            _ => !key.contains('/') && key.starts_with(pattern.trim_end_matches(['$', '*'])),
        };
        let pointers: &[&str] =
            if pattern == "*/e" { &[""] } else { &["/a", "/a", "/a", "/b/0", "/b/0", ""] };
        let conditions = Vec::from_iter((0..random.random_range(1..=3)).map(|_| {
            let value = any_scalar(random);
            let operators = if value.is_number() || value.is_string() { &OPERATORS } else { &OPERATORS[..2] };
            (*pointers.choose(random).unwrap(), *operators.choose(random).unwrap(), value)
        }));
        let matches = |(key, text): &(&String, &String)| {
            is_selected(key) && conditions.iter().all(|it| holds(text, it))
        };
        let expected = Vec::from_iter(values.iter().filter(matches));
        let limit = random.random_range(expected.len() / 8 + 1..=expected.len() / 2 + 2);
        let filter = percent_encode(&json!(conditions).to_string());
        let (mut cursor, mut rest) = (String::new(), expected.as_slice());
        loop {
            if random.random_ratio(1, 8) {
                let wanted = any_indexes(random);
                settings.send_replace(wanted.clone());
                // Otherwise the next pages meet indexes that are partly built or dropped.
                if random.random() {
                    settle(&grid, &wanted).await;
                }
            }
            let selector = format!("{pattern}?where={filter};keys=1;limit={limit};sum=/n;max=/a{cursor}");
            let (keys, end) = page(&grid, &selector).await;
            let wanted = rest.split_off(..limit.min(rest.len())).unwrap();
            let context = format!("seed {seed}, case {case}: {pattern} {conditions:?}");
            assert_eq!(keys, Vec::from_iter(wanted.iter().map(|(key, _)| key.as_str())), "{context}");
            let numbers =
                |pointer| wanted.iter().filter_map(move |(_, text)| doubled(&field(text, pointer)?));
            assert_eq!(doubled(&end["sum"]), Some(numbers("/n").sum()), "{context}");
            assert_eq!(doubled(&end["max"]), numbers("/a").max(), "{context}");
            assert_eq!(end["next"].is_null(), rest.is_empty(), "{context}");
            let Some(next) = end["next"].as_str() else { break };
            cursor = format!(";cursor={next}");
        }
    }
    grid.close().await;
}

async fn settle(grid: &Grid, wanted: &Settings) {
    let is_settled = || {
        let view = super::single::Shared(grid.replicas[0].state.clone()).view();
        view.settings().unwrap() == *wanted && view.indexes_settled().unwrap()
    };
    let settled = async {
        while !is_settled() {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(SOON, settled).await.expect("the indexes settle");
}

#[tokio::test(flavor = "multi_thread")]
async fn aggregates_cover_the_numbers_of_the_counted_keys() {
    let grid = Grid::serving(1).await;
    for (key, value) in
        [("a", r#"{"n": 5, "f": 1.7e308}"#), ("b", r#"{"n": 2.5, "f": 1.7e308}"#), ("c", r#"{"n": "9"}"#)]
    {
        grid.command(&format!("odgm/@cmd/users/0/{key}?op=put"), value).await;
    }
    let end = async |selector: &str| {
        let end = grid.get(&format!("odgm/users/0/{selector}")).await.pop().unwrap().refusal();
        ["count", "sum", "min", "max"]
            .map(|name| end.get(name).map_or_else(|| "-".to_owned(), Value::to_string))
    };
    assert_eq!(end("*?sum=/n;min=/n;max=/n").await, ["3", "7.5", "2.5", "5"]);
    assert_eq!(end("*?count=1;sum=/none;min=/none").await, ["3", "0", "null", "-"]);
    assert_eq!(end("*?count=1;sum=/f").await, ["3", "null", "-", "-"]);
    assert_eq!(end("a?sum=/n").await, ["1", "5", "-", "-"]);
    assert_eq!(end("*?count=1").await, ["3", "-", "-", "-"]);
    grid.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_filter_is_refused_with_its_cause() {
    let grid = Grid::serving(1).await;
    let many = json!(vec![("/a", "eq", 1); 17]).to_string();
    let long = json!([("/a", "eq", "x".repeat(5000))]).to_string();
    for (name, value, cause) in [
        ("where", many.as_str(), "the limit is 16"),
        ("where", &long, "the limit is 4096"),
        ("where", &"[".repeat(4000), "[pointer, operator, value]"),
        ("where", r#"["/a","eq",1]"#, "[pointer, operator, value]"),
        ("where", r#"[["/a","<",1]]"#, "one of eq, ne, lt"),
        ("where", r#"[["/a","eq",1],["a","eq",1]]"#, "condition 2: expected a JSON pointer"),
        ("where", r#"[["/a","eq",{}]]"#, "a number, a string"),
        ("where", r#"[["/a","lt",null]]"#, "have an order"),
        ("sum", "load", "a JSON pointer"),
        ("indexed", "1", "requires index"),
    ] {
        let refusal = grid.one(&format!("odgm/users/0/*?{name}={}", percent_encode(value))).await.refusal();
        assert_eq!(refusal["code"], "INVALID_PARAMETER", "{refusal}");
        assert!(refusal["message"].as_str().unwrap().contains(cause), "{refusal}");
    }
    grid.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_without_matches_times_out_or_ends_its_page_early() {
    let grid = Grid::serving(1).await;
    let value = json!(vec![0; 10_000]).to_string();
    let values: BTreeMap<_, _> = (0..1000).map(|number| (format!("o{number:03}"), value.clone())).collect();
    for chunk in Vec::from_iter(&values).chunks(200) {
        store(&grid, chunk.iter().copied()).await;
    }
    let none = format!("*?cons=local;where={}", percent_encode(r#"[["/0","eq",1]]"#));
    assert_eq!(grid.one(&format!("odgm/users/0/{none};end=1;timeout=5ms")).await.code(), "TIMEOUT");
    let paged = format!("odgm/users/0/{none};end=1;limit=5;timeout=40ms");
    let answers = grid.eventually(&paged, |answers| answers[0].code() == "END").await;
    let end = answers[0].refusal();
    assert!(end["count"] == 0 && end["next"].is_string(), "{end}");
    grid.close().await;
}
