use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value as Json, json};

use super::*;

fn value(text: &str) -> Value {
    Value { payload: text.to_owned().into(), ..Value::default() }
}

/// An empty text stands for no value.
fn merged(texts: [&str; 3], prefer: SyncSide) -> (String, Vec<(String, String)>) {
    let [base, local, site] = texts.map(|text| (!text.is_empty()).then(|| value(text)));
    let (value, losses) = merge(&Base::of(base.as_ref()), [local.as_ref(), site.as_ref()], prefer);
    assert!(losses.iter().all(|loss| loss.side != prefer));
    let text = |value: Option<Value>| String::from_utf8(value.unwrap_or_default().payload.into()).unwrap();
    (text(value), losses.into_iter().map(|loss| (loss.member, text(loss.value))).collect())
}

#[test]
fn members_are_merged_and_other_values_are_units() {
    for (texts, expected, lost) in [
        (
            [r#"{"z":1,"a":1}"#, r#"{"z":1.50,"a":1,"n":1e400}"#, r#"{"z":1,"a":null}"#],
            r#"{"z":1.50,"a":null,"n":1e400}"#,
            None,
        ),
        ([r#"{"a":[1,"ü"]}"#, r#"{"a":[2]}"#, r#" { "a": [1, "\u00fc"] }"#], r#"{"a":[2]}"#, None),
        (
            [r#"{"a/b":[1]}"#, r#"{"a/b":[1,2]}"#, r#"{"a/b":[0,1]}"#],
            r#"{"a/b":[0,1]}"#,
            Some(("/a~1b", "[1,2]")),
        ),
        ([r#"{"a":1}"#, "{}", r#"{"a":2}"#], r#"{"a":2}"#, Some(("/a", ""))),
        (["", r#"{"a":1}"#, r#"{"b":1}"#], r#"{"b":1,"a":1}"#, None),
        (["one", "two", ""], "", Some(("", "two"))),
        (["one", "", "one"], "", None),
        (["one", r#"{"a":1}"#, "{}"], "{}", Some(("", r#"{"a":1}"#))),
    ] {
        let lost = Vec::from_iter(lost.map(|(member, text)| (member.to_owned(), text.to_owned())));
        assert_eq!(merged(texts, SyncSide::Site), (expected.to_owned(), lost), "{texts:?}");
    }
}

#[test]
fn very_deep_members_are_units() {
    let texts = [0, 1, 2].map(|leaf| format!("{}{leaf}{}", r#"{"a":"#.repeat(1000), "}".repeat(1000)));
    let (value, lost) = merged(texts.each_ref().map(String::as_str), SyncSide::Local);
    assert_eq!((&value, &lost[0].0), (&texts[1], &"/a".repeat(MAX_DEPTH)));
}

#[test]
fn a_conflict_of_attachments_lists_the_whole_value() {
    let [local, site] =
        [r#"{"a":1}"#, r#"{"b":1}"#].map(|text| Value { attachment: Some(text.into()), ..value(text) });
    let values = [Some(&local), Some(&site)];
    let (merged, losses) = merge(&Base::Absent, values, SyncSide::Site);
    assert_eq!(
        (&merged.unwrap().attachment, losses),
        (&site.attachment, vec![Loss::whole(SyncSide::Local, values)])
    );
}

fn changed(random: &mut StdRng, json: &Json, depth: usize) -> Json {
    let mut members = json.as_object().cloned().unwrap_or_default();
    for name in ["a", "b"] {
        let before = members.remove(name);
        let after = match random.random_range(0..8) {
            0 => None,
            1 => Some(json!(random.random_range(0..3))),
            2 => Some(json!([random.random_range(0..3)])),
            3..6 if depth > 0 => Some(changed(random, &before.unwrap_or_default(), depth - 1)),
            _ => before,
        };
        members.extend(after.map(|after| (name.to_owned(), after)));
    }
    members.into()
}

#[test]
fn every_change_is_kept_or_listed_and_nothing_is_invented() {
    let pointers = (1..=3).flat_map(|depth| {
        (0..1 << depth).map(move |bits| (0..depth).map(|at| ["/a", "/b"][bits >> at & 1]).collect())
    });
    let pointers: Vec<String> = pointers.collect();
    for seed in 0..3000 {
        let random = &mut StdRng::seed_from_u64(seed);
        let base = changed(random, &json!({"a": {"a": 0, "b": 0}, "b": 0}), 2);
        let (local, site) = (changed(random, &base, 2), changed(random, &base, 2));
        let [b, l, s] = [&base, &local, &site].map(ToString::to_string);
        let (text, lost) = merged([&b, &l, &s], SyncSide::Site);
        let result: Json = text.parse().unwrap();
        assert_eq!(merged([&b, &s, &l], SyncSide::Local), (text.clone(), lost.clone()), "seed {seed}");
        assert_eq!(merged([&b, &text, &s], SyncSide::Site).0.parse::<Json>().unwrap(), result, "seed {seed}");
        let (other, overruled) = merged([&b, &l, &s], SyncSide::Local);
        assert_eq!(
            (other.parse::<Json>().unwrap() == result, overruled.len()),
            (lost.is_empty(), lost.len()),
            "seed {seed}"
        );
        for (member, text) in &lost {
            let [base, local, site] = [&base, &local, &site].map(|json| json.pointer(member));
            assert!(base != local && base != site && local != site, "seed {seed}");
            assert_eq!(text.parse::<Json>().ok().as_ref(), local, "seed {seed}");
        }
        for pointer in &pointers {
            let [base, local, site, result] = [&base, &local, &site, &result]
                .map(|json| json.pointer(pointer).filter(|it| !it.is_object()));
            let is_listed = lost.iter().any(|(member, _)| pointer.starts_with(member));
            assert_eq!(
                result,
                if is_listed || local == base { site } else { local },
                "seed {seed}: {pointer}"
            );
        }
    }
}
